# shellcheck shell=bash
# VLC and Chromium for the scripts that source this file after hosts.sh.

now_ms() { date +%s%3N; }

# vlc_first_picture URL: prints the milliseconds until VLC makes a window for it, or `none`.
vlc_first_picture() {
    local begun log took=none
    begun=$(now_ms) log=$(mktemp -p "$work")
    # It does not run as root.
    HOME=/nonexistent setpriv --reuid 65534 --regid 65534 --clear-groups \
        vlc -I dummy -vv --no-audio --vout vdummy --network-caching=300 "$1" >"$log" 2>&1 </dev/null &
    while (($(now_ms) - begun < 15000)); do
        ! grep -q "using vout display module" "$log" || { took=$(($(now_ms) - begun)); break; }
        sleep 0.02
    done
    { kill -9 $! && wait $!; } 2>/dev/null || true
    echo "$took"
}

drive() { curl -sf "http://127.0.0.1:9515$1" ${2:+-H 'content-type: application/json' -d "$2"} | jq -r .value; }

start_browser() {
    TMPDIR=$work chromedriver --port=9515 >"$work/chromedriver.log" 2>&1 &
    wait_for 20 chromedriver drive /status >/dev/null
    session=/session/$(drive /session '{"capabilities":{"alwaysMatch":{"pageLoadStrategy":"eager","goog:chromeOptions":{"args":[
        "--headless","--no-sandbox","--disable-gpu","--disable-dev-shm-usage","--disable-background-networking",
        "--window-size=1280,900","--autoplay-policy=no-user-gesture-required"]}}}}' | jq -r .sessionId)
}
browse() { drive "$session/url" "{\"url\":\"$1\"}" >/dev/null; }
# in_page SCRIPT: prints what it returns; a promise is waited for.
in_page() { drive "$session/execute/sync" "$(jq -n --arg script "$1" '{script: $script, args: []}')"; }
screenshot() { drive "$session/screenshot" | base64 -d >"$1"; }
