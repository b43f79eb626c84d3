#!/usr/bin/env bash
# Installs the package for Debian in a container, and starts its service by systemd, with all restrictions of the unit. The service
# must carry a track, serve MQTT, keep its id and a last value over a restart, and keep its data when the package is removed.
# The units for logs must bring each line once through that restart, and `users.conf` must admit its group.
#
#   tests/release/deb.sh [the .deb]
#
# The container is this machine's system below an overlay in memory, with a network of its own. Needs root, systemd-container, jq and
# mosquitto-clients, or exits with 77.
set -euo pipefail
cd "$(dirname "$0")/../.."

source tests/kit/skip.sh
((EUID == 0)) || skip root
needs systemd-nspawn jq mosquitto_pub
package=$(realpath "${1:-$(echo target/download/banyan_*.deb)}")
# The guides link to pictures, alert rules and units, so the package needs all of the manual.
diff <(git ls-files docs | sort) <(dpkg-deb --fsys-tarfile "$package" | tar -t | sed -n 's|^.*/doc/banyan/\(docs/.*[^/]\)$|\1|p' | sort)
work=$(mktemp -d) container=
cleanup() {
    [[ -z $container ]] || { kill "$container" 2>/dev/null; wait "$container"; } || true
    umount "$work/root" "$work" 2>/dev/null || true
    rmdir "$work"
}
trap cleanup EXIT
mount -t tmpfs container "$work"
mkdir "$work"/{upper,scratch,root}
mount -t overlay container -o "lowerdir=/,upperdir=$work/upper,workdir=$work/scratch" "$work/root"
cp "$package" "$work/root/banyan.deb"
rm -f "$work/root/usr/sbin/policy-rc.d"

systemd-nspawn --quiet --directory "$work/root" --boot --private-network --register=no --keep-unit --link-journal=no \
    --resolv-conf=off --console=passive -- systemd.unit=basic.target >"$work/log" 2>&1 &
container=$!
inside() { nsenter --all --target "$(pgrep -P "$container" -x systemd)" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
for ((tries = 0; ; tries++)); do
    inside systemctl is-active basic.target >/dev/null 2>&1 && break
    ((tries < 150)) && kill -0 "$container" 2>/dev/null || { cat "$work/log"; skip "a system on which systemd starts in a container"; }
    sleep 0.2
done

inside timeout 120 bash -euo pipefail <<'STEPS' || { inside journalctl --no-pager --unit 'banyan*' --lines 30; exit 1; }
export BANYAN_SOCKET=/run/banyan/default.sock
id_of_node() { banyan status --format json | jq -er .data.peer_id; }
dpkg --path-include='/usr/share/doc/banyan/*' -i /banyan.deb >/dev/null
echo BANYAN_MQTT=127.0.0.1:1883 >/etc/default/banyan
systemctl start banyan
process=$(systemctl show --value --property MainPID banyan) id=$(id_of_node)
grep -qP '^Seccomp:\t2' "/proc/$process/status"
grep -qP '^CapBnd:\t0+$' "/proc/$process/status"
[[ $(stat -c %u "/proc/$process") != 0 ]]

banyan run --data-dir /tmp/peer --socket /tmp/peer.sock --join "$(banyan invite)" 2>/dev/null >&2 &
banyan wait peers=1 --timeout 20s
head -c 20000000 /dev/urandom >/tmp/sent
banyan subscribe --socket /tmp/peer.sock file >/tmp/got &
follower=$!
banyan publish file --mode reliable --receivers 1 </tmp/sent 2>/dev/null
wait $follower
cmp /tmp/sent /tmp/got
banyan leave --socket /tmp/peer.sock >/dev/null

collected() { until cmp -s /var/log/app.log /var/log/banyan/logs/*+var+log+app.log.log; do sleep 0.2; done; }
publisher=banyan-publish@$(systemd-escape --path /var/log/app.log)
seq 1 100 >/var/log/app.log
systemctl enable --quiet --now "$publisher" banyan-collect@logs
collected

groupadd --system banyan-users
install -D -m 644 /usr/share/doc/banyan/docs/packaging/users.conf /etc/systemd/system/banyan.service.d/users.conf
systemctl daemon-reload
mosquitto_pub -q 1 -r -t lamp -m on
systemctl reload banyan
systemctl restart banyan
[[ $(id_of_node) == "$id" && $(mosquitto_sub -t lamp -C 1 -W 20) == on ]]
[[ $(systemctl show --value --property NRestarts banyan) == 0 ]]
[[ $(setpriv --reuid nobody --regid nogroup --groups banyan-users banyan listen lamp --once) == 'lamp on' ]]

seq 101 200 >>/var/log/app.log
systemctl restart "$publisher" banyan-collect@logs
seq 201 300 >>/var/log/app.log
collected
systemctl disable --quiet --now "$publisher" banyan-collect@logs
version=$(banyan --version)
dpkg --purge banyan >/dev/null
[[ $(systemctl is-active banyan) != active && -s /var/lib/private/banyan/values ]]
echo "$version ran as a restricted service, and its data has outlived the package"
STEPS
