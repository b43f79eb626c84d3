"""paho_client.py publish|subscribe HOST PORT VERSION QOS COUNT: messages of 100 bytes, as fast as paho can."""
import sys, time

import paho.mqtt.client as mqtt

role, host, port, version, qos, count = *sys.argv[1:3], *map(int, sys.argv[3:])
client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=version)
client.connect(host, port)
if role == "publish":
    client.loop_start()
    for number in range(count):
        sent = client.publish("rate", f"{number:100}", qos)
        if number % 1000 == 999 or number == count - 1:
            sent.wait_for_publish()
    client.disconnect()
    client.loop_stop()
else:
    numbers, times = [], []
    client.on_subscribe = lambda *_: print("subscribed", flush=True)
    client.on_message = lambda _client, _data, message: (numbers.append(int(message.payload)), times.append(time.monotonic()))
    client.subscribe("rate", qos)
    start = time.monotonic()
    while len(numbers) < count and time.monotonic() - (times[-1] if times else start) < 20:
        client.loop(1)
    print(len(numbers) if numbers == sorted(set(numbers)) else -1, len(numbers) / (times[-1] - times[0]))
