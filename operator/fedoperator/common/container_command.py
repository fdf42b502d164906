"""The command that runs a site in the image `recipes`, as `site invite` and the manual print it."""

import shlex

HOME = "/var/lib/fedtrain"
"""$FEDTRAIN_HOME in the image."""

HOME_FLAG = f"--volume ~/.fedtrain:{HOME}"


def format_site_command(image: str, invitation: str) -> str:
    """Shell lines for Podman without root, in which the owner replaces /srv/data.

    The page listens only on loopback, so the container has the host's network. Triton loads
    what it compiles from /tmp, and a script that is stopped needs time for a checkpoint.
    """
    lines = [
        "mkdir -p -m 700 ~/.fedtrain && podman run --rm --init --network host --stop-timeout 300",
        '--userns keep-id --user "$(id -u):$(id -g)" --cap-drop all --read-only --tmpfs /tmp:exec',
        f"{HOME_FLAG} --volume /srv/data:/srv/data:ro",
        f"{shlex.quote(image)} fedtrain site run --resident 10m --ui --join {invitation}",
    ]
    return " \\\n    ".join(lines)
