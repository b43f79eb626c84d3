"""paho_persistent.py publish|subscribe|resume ID TOPIC SERVER…: a client with QoS 1 and a persistent session, which tries the servers in turn.

It prints the payloads that are acknowledged or received, and after a # what else happens. It subscribes only once, and with `resume` never.
"""
import itertools, sys, time

import paho.mqtt.client as mqtt

from lab import PASSWORD

role, name, topic, *servers = sys.argv[1:]
client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=name, clean_session=False)
client.username_pw_set(name, PASSWORD)
has_session, pending, numbers = role == "resume", {}, itertools.count()


def say(*lines):
    print(*lines, sep="\n", flush=True)


def on_connect(_client, _data, flags, *_):
    if role == "subscribe" and not has_session:
        client.subscribe(topic, 1)
    elif role != "publish" and not flags.session_present:
        say("# no session")


def on_subscribe(*_):
    global has_session
    has_session = True
    say("# subscribed")


client.on_connect, client.on_subscribe = on_connect, on_subscribe
client.on_message = lambda _client, _data, message: say(message.payload.decode())
client.on_publish = lambda _client, _data, id, *_: say(pending.pop(id), "# acknowledged")
for server in itertools.cycle(servers):
    try:
        client.connect(server)
    except OSError:
        time.sleep(0.2)
        continue
    due = time.monotonic()
    while client.loop(0.02) == mqtt.MQTT_ERR_SUCCESS:
        if role == "publish" and client.is_connected() and len(pending) < 20 and time.monotonic() >= due:
            payload, due = f"{name}:{next(numbers)}", time.monotonic() + 0.02
            pending[client.publish(topic, payload, 1).mid] = payload
