# What the Dockerfile runs if it is given TORCH, and perhaps TORCHVISION and TORCH_INDEX.
#
#   sh other-torch.sh install FILE      installs a file of requirements, but with that torch
#   sh other-torch.sh constrain FILE    puts the installed versions into a file of constraints
set -e
: "${TORCH:?must be a version of torch, such as 2.15.0, if TORCHVISION or TORCH_INDEX is set}"
file=$2
# The packages that differ between the builds of torch.
replaced='^(torch==|torchvision==|triton==|cuda-|nvidia-)'

install() {
    # The lower bound is that of pyproject.toml.
    set -- "torch==$TORCH" "torch>=2.15"
    modules=torch
    if grep -q '^torchvision==' "$file"; then
        set -- "$@" "torchvision${TORCHVISION:+==$TORCHVISION}"
        modules="torch, torchvision"
    fi
    # All other packages come first, so that they keep their versions and hashes.
    sed -i -E "/$replaced/"',/[^\\]$/d' "$file"
    pip install --no-cache-dir --require-hashes --no-deps --requirement "$file"
    pip install --no-cache-dir ${TORCH_INDEX:+--index-url "$TORCH_INDEX"} "$@"
    # A torchvision for another build of torch may install, and fail only now.
    python -c "import $modules"
}

# Otherwise pip would bring the pinned torch back in an image that is built FROM this one.
constrain() {
    installed=$(pip freeze --all --exclude pip)
    others=$(grep -v -E "^#|$replaced" "$file")
    printf '%s\n' "$installed" "$others" | awk -F == '!seen[tolower($1)]++' > "$file"
}

"$1"
