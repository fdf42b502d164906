#!/bin/sh
# Plays all five hospitals in a new folder: run.sh FOLDER. It needs fedtrain and python on the PATH.
set -eu
example=$(dirname "$0")
python "$example/../waiting.py" "making the data and the keys" "$example/setup.sh" "$1"
cd "$1"
set --
for name in north south west east central; do
    set -- "$@" --claim "$name=data/$name" --secret "$name=$name.identity"
done

echo "== the hospitals train together, then alone, and then each adapts the shared model"
fedtrain run federation.yaml --out out --jobs 5 "$@"
