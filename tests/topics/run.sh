#!/usr/bin/env bash
# Topics, questions and MQTT between hosts in network namespaces, with default settings, beside mosquitto and nats-server.
#
#   tests/topics/run.sh [path to banyan] [CASE…]        the cases are the functions in tests/topics/; default: all
#
# A wrong count fails, and so does `short` beyond its known miss. Times are printed beside their targets, and mean something only for a release build on idle cores.
# Needs root and python3. A case is skipped without what it needs besides:
#   mosquitto, mosquitto_pub, nats-server    programs
#   paho-mqtt 2                              importable by $PYTHON (default: python3)
#   MQTT.js                                  found by node through $NODE_PATH
#   $PAHO_TESTING                            a checkout of eclipse-paho/paho.mqtt.testing
#   $HASS_PYTHON                             a Python that has homeassistant and the requirements of its MQTT integration
set -euo pipefail
here=$(realpath "$(dirname "$0")")
source "$here/../netns/hosts.sh"
needs "${PYTHON:-python3}"
isolate "$@"

# 40 hosts that all talk to each other need more neighbours than the kernel's table has by default.
hosts=40
(($# < 2)) || [[ " ${*:2} " == *" everybody "* || " ${*:2} " == *" questions "* ]] || hosts=6
for host in $(seq $hosts); do
    add_host "$host"
    ip -n "h$host" link set eth0 address "$(printf '02:00:00:00:00:%02x' "$host")"
    for other in $(seq $hosts); do
        printf 'neighbour replace 10.78.0.%d lladdr 02:00:00:00:00:%02x dev eth0 nud permanent\n' "$other" "$other"
    done | ip -n "h$host" -batch -
done
PATH=$PATH:/usr/sbin "${PYTHON:-python3}" -B "$here/main.py" "$(realpath "${1:-target/release/banyan}")" "$work" "${@:2}"
