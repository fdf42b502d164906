#!/bin/sh
# Plays all five hospitals in a new folder: run.sh FOLDER. It needs fedtrain and python on the PATH.
set -eu
example=$(cd "$(dirname "$0")" && pwd)
hospitals="north south west east central"
mkdir "$1"
cd "$1"
python "$example/prepare.py" data

echo "== each hospital makes its keys, and accepts the roster of all public keys"
for name in $hospitals; do
    fedtrain keys make "$name"
done > keys.log 2>&1
fedtrain keys roster ./*.pub --holders north,south --colluders 1 > roster.json
fingerprint=$(fedtrain keys fingerprint roster.json)
set --
for name in $hospitals; do
    fedtrain keys accept roster.json --key "$name.key" --fingerprint "$fingerprint"
    set -- "$@" --claim "$name=data/$name" --secret "$name=$name.identity"
done >> keys.log
sed "s/0\{32\}/$fingerprint/" "$example/federation.yaml" > federation.yaml

echo "== the hospitals train together, then alone, and then each adapts the shared model"
fedtrain run federation.yaml --out out --jobs 5 "$@"

echo "== the accuracy on each hospital's own test set"
# The training has finished, so the same command only prints its result again.
fedtrain run federation.yaml --out out --quiet "$@" | grep -E '^(METRIC|accuracy) '
