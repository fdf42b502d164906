"""Compares the permissions that the chart grants with those that the code uses."""


def granted(role) -> set[tuple[str, str, str, str]]:
    """(group, resource, verb, name or "") of every permission that the role grants."""
    return {
        (group, resource, verb, name)
        for rule in role["rules"]
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for verb in rule["verbs"]
        for name in rule.get("resourceNames", [""])
    }


def used(table) -> set[tuple[str, str, str, str]]:
    return {(group, resource, verb, "") for group, resource, v in table for verb in v.split()}


READS = {
    ("fedtrain.dev", "federatedtrainings", "get", ""),
    ("fedtrain.dev", "federatedtrainings", "list", ""),
    ("fedtrain.dev", "federatedrounds", "get", ""),
}
