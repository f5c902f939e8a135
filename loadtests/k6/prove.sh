#!/usr/bin/env bash
# Proves that the scripts pass against a server that keeps the contract and fail against one that does not: they run against
# loadtests/harness/flawed.py with every flaw that they can see. What load.js checks, all scripts but smoke.js check.
#
#   PORT   where flawed.py listens (18080)
#   OUT    a file for what k6 prints (/dev/null)
set -euo pipefail
cd "$(dirname "$0")"
port=${PORT:-18080}
failed=0
server=
work=$(mktemp -d)
trap 'if [[ -n $server ]]; then kill "$server" 2>/dev/null || true; fi; rm -rf "$work"' EXIT
# Settings of the caller would prove something else.
unset ALLOW_RETRIES API_KEY DURATION ENTITIES P95_MS PEAK PROFILE RATE REPORT RETRY VUS
export BASE_URL="http://127.0.0.1:$port" K6_NO_USAGE_REPORT=true

serve() {
  ../harness/flawed.py --gateway-port "$port" "$@" &
  server=$!
}

stop() {
  kill "$server"
  wait "$server" 2>/dev/null || true
  server=
}

# k6 ends with 99 when a threshold is not kept. A flaw counts as noticed only if it was a threshold that tells of it: a busy
# machine fails others.
k6_run() {
  local reason=$1 result=0
  shift
  k6 run --address '' --quiet --no-color "$@" >"$work/said" 2>&1 || result=$?
  cat "$work/said" >>"${OUT:-/dev/null}"
  if [[ $result == 99 ]] && ! grep -Eq "thresholds on metrics '.*($reason).*' have been crossed" "$work/said"; then
    result=98
  fi
  return "$result"
}

judge() {
  local what=$1 expected=$2 result=$3
  if [[ $result == "$expected" ]]; then
    echo "as expected: $what ended with $result"
  else
    echo "WRONG: $what ended with $result instead of $expected"
    failed=1
  fi
}

run() {
  local script=$1 flaw=$2 expected=$3 reason='checks|unaccounted' result=0
  shift 3
  [[ $flaw != slow ]] || reason=http_req_duration
  serve --flaw "$flaw"
  k6_run "$reason" "${@/#/--env=}" "$script" || result=$?
  stop
  judge "$script with the flaw $flaw" "$expected" "$result"
}

# A server that is killed and comes back with its data, as a node does in a rollout.
restart() {
  local flaw=$1 expected=$2 rate=$3 result=0
  local data="$work/$flaw"
  serve --flaw "$flaw" --data "$data"
  local settings=(ALLOW_RETRIES=true "RATE=$rate" DURATION=20s ENTITIES=50 VUS=400 P95_MS=60000)
  k6_run 'checks|unaccounted' "${settings[@]/#/--env=}" rollout.js &
  local client=$!
  sleep 15
  kill -9 "$server"
  wait "$server" 2>/dev/null || true
  sleep 1
  serve --flaw "$flaw" --data "$data"
  wait "$client" || result=$?
  stop
  judge "rollout.js over a restart with the flaw $flaw" "$expected" "$result"
}

# Refused before anything is sent.
refuse() {
  local setting=$1 script=$2 result=0 said
  said=$(k6 inspect --env="$setting" "$script" 2>&1) || result=$?
  [[ $said == *"${setting%%=*}: "*"is not allowed; allowed is"* ]] || result="$result without a reason"
  judge "$script with $setting" 107 "$result"
}

# A cluster that has only this kind of its user gets no command, and the error names the setting.
lack_examples() {
  local script=$1 kind=$2 result=0
  mkdir -p "$work/site/v1"
  printf '{"kinds":[{"kind":"%s","commands":{"touch":{}}}]}' "$kind" >"$work/site/v1/kinds"
  python3 -m http.server --bind 127.0.0.1 --directory "$work/site" "$port" >"$work/asked" 2>&1 &
  server=$!
  k6_run '' "$script" || result=$?
  stop
  grep -q scripts.examples "$work/said" || result="$result without a reason"
  ! grep -q POST "$work/asked" || result="$result after a command"
  judge "$script with only the user's kind $kind" 107 "$result"
}

wrong=(BASE_URL=localhost API_KEY='a b' RATE=0 RATE=1.5 DURATION=5 P95_MS=fast ENTITIES=1 RETRY=0s VUS=-1 REPORT=page.pdf)
for setting in "${wrong[@]}"; do
  refuse "$setting" load.js
done
refuse PEAK=10 stress.js
refuse ALLOW_RETRIES=yes rollout.js
lack_examples smoke.js note
lack_examples rollout.js note
lack_examples rollout.js cart

# The TestRun puts these files into place one by one.
for file in *.js lib/*.js; do
  if ! grep -q "path: $file }" testrun.yaml; then
    echo "WRONG: testrun.yaml does not have $file"
    failed=1
  fi
done

# A busy machine must neither look like a flaw nor hide that one went unnoticed: latencies count only where they are the flaw.
smoke=(VUS=4 DURATION=6s)
load=(RATE=60 DURATION=15s ENTITIES=50 VUS=400)
run smoke.js none 0 "${smoke[@]}" P95_MS=60000
run smoke.js slow 99 "${smoke[@]}" P95_MS=1900
run load.js none 0 "${load[@]}" P95_MS=60000
run load.js slow 99 "${load[@]}" P95_MS=1900
for flaw in double-effect unknown-twice stale-read gap ignores-if-match plain-errors server-error; do
  run smoke.js "$flaw" 99 "${smoke[@]}" P95_MS=60000
  # The rarest flaw shows in one write of 300, and these are 3,000.
  run load.js "$flaw" 99 RATE=200 DURATION=10s ENTITIES=50 VUS=400 P95_MS=60000
done
restart none 0 20
restart lost-write 99 60
exit "$failed"
