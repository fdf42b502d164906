"""Converts the commands that a pod of any version suggests, for a user outside of that pod."""


def point_to_claim(message: str, folder: str, claim: str, namespace: str) -> str:
    """Make the `fedtrain privacy` commands in a message name the claim mounted at `folder`."""
    return message.replace(f"--folder {folder}`", f"--folder pvc/{claim} -n {namespace}`")
