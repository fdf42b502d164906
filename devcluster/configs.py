"""Returns the text of the components' configuration files."""

import json
import pathlib
import typing

from devcluster import settings


def _json(document: dict[str, typing.Any]) -> str:
    """The document as JSON, which the standard library can write and all components accept."""
    return json.dumps(document, indent=2) + "\n"


def kubelet(node: settings.Node, pki: pathlib.Path) -> str:
    """The kubelet runs without systemd, allows swap, and keeps its files in devcluster's state
    folder.
    """
    state = node.state
    return _json(
        {
            "kind": "KubeletConfiguration",
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "address": node.address,
            "healthzBindAddress": node.address,
            "authentication": {
                "anonymous": {"enabled": False},
                "webhook": {"enabled": True},
                "x509": {"clientCAFile": str(pki / "ca.crt")},
            },
            "authorization": {"mode": "Webhook"},
            "tlsCertFile": str(pki / "server.crt"),
            "tlsPrivateKeyFile": str(pki / "server.key"),
            "containerRuntimeEndpoint": f"unix://{state}/containerd/containerd.sock",
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": f"/{node.name}",
            "failCgroupV1": False,
            "failSwapOn": False,
            # The kubelet enforces the limits of each pod. A limit for all pods together needs
            # cgroups that this machine may lack.
            "enforceNodeAllocatable": [],
            "clusterDNS": [settings.DNS_ADDRESS],
            "clusterDomain": settings.CLUSTER_DOMAIN,
            # Give pods an empty resolv.conf, because they cannot reach the host's name servers.
            "resolvConf": str(node.config / "resolv.conf"),
            "maxPods": settings.MAX_PODS,
            "serializeImagePulls": False,
            "registryPullQPS": 0,
            "podLogsDir": str(state / "pod-logs"),
            "volumePluginDir": str(node.volume_plugins),
            # Do not evict pods because a developer's disk is nearly full.
            "evictionHard": {"memory.available": "100Mi", "nodefs.available": "1%"},
            "imageGCHighThresholdPercent": 100,
            "nodeStatusUpdateFrequency": "5s",
        }
    )


def kube_proxy(node: settings.Node, place: settings.Place) -> str:
    """kube-proxy uses nftables, and leaves the machine's conntrack settings as they are."""
    return _json(
        {
            "kind": "KubeProxyConfiguration",
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "mode": "nftables",
            "clusterCIDR": place.pod_cidr,
            "hostnameOverride": node.name,
            "clientConnection": {"kubeconfig": str(node.config / "kube-proxy.kubeconfig")},
            "healthzBindAddress": f"{node.address}:10256",
            "metricsBindAddress": f"{node.address}:10249",
            "conntrack": {
                "maxPerCore": 0,
                "min": 0,
                "tcpEstablishedTimeout": "0s",
                "tcpCloseWaitTimeout": "0s",
            },
        }
    )


def cni(node: settings.Node) -> str:
    """The CNI plugin `ptp` gives each pod a link of its own to the node.

    If pods shared a bridge, a pod's answers would skip kube-proxy's rules for Services.
    """
    addresses = {
        "type": "host-local",
        "ranges": [[{"subnet": node.pod_cidr}]],
        "routes": [{"dst": "0.0.0.0/0"}],
        "dataDir": str(node.state / "cni"),
    }
    return _json(
        {
            "cniVersion": "1.0.0",
            "name": node.name,
            "plugins": [
                {"type": "ptp", "ipMasq": False, "ipam": addresses},
                {"type": "portmap", "capabilities": {"portMappings": True}},
            ],
        }
    )


def coredns(node: settings.Node) -> str:
    """CoreDNS resolves names of the cluster, and answers NXDOMAIN for all other names.

    devcluster's CoreDNS has no cache, because the pods of a Job wait for each other's names. With a
    cache, a name that a pod asked for too early would stay unknown for a while.
    """
    address, state = node.address, node.state
    # The Corefile has two blocks, because in a single block the plugin `template` would answer
    # before the plugin `kubernetes`.
    return f"""{settings.CLUSTER_DOMAIN}:53 in-addr.arpa:53 {{
    bind {settings.DNS_ADDRESS}
    errors
    health {address}:8080
    ready {address}:8181
    prometheus {address}:9153
    kubernetes {settings.CLUSTER_DOMAIN} in-addr.arpa {{
        kubeconfig {state}/config/coredns.kubeconfig
        pods insecure
        ttl 5
    }}
}}
.:53 {{
    bind {settings.DNS_ADDRESS}
    errors
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def registry(storage: pathlib.Path, place: settings.Place) -> str:
    """The registry uses HTTP, because only this host and its pods can reach the registry."""
    return _json(
        {
            "version": "0.1",
            "log": {"level": "warn", "accesslog": {"disabled": True}},
            "storage": {
                "filesystem": {"rootdirectory": str(storage)},
                "delete": {"enabled": True},
                "cache": {"blobdescriptor": "inmemory"},
            },
            "http": {"addr": place.registry_address},
        }
    )


def registry_hosts(place: settings.Place) -> str:
    """The hosts.toml that gives containerd the address of the registry, whose name is in no name
    server.
    """
    server = f"http://{place.registry_address}"
    return f'server = "{server}"\n\n[host."{server}"]\ncapabilities = ["pull", "resolve"]\n'


def containerd(state: pathlib.Path, *, runc: pathlib.Path, shim: pathlib.Path) -> str:
    """containerd serves only the kubelet, and keeps its files in devcluster's state folder where
    possible.
    """
    runtime = "plugins.'io.containerd.cri.v1.runtime'"
    return f"""version = 3
root = '{state}/containerd/root'
state = '{state}/containerd/run'
# `opt` would make /opt/containerd; `nri` would make /var/run/nri.
disabled_plugins = [
  'io.containerd.internal.v1.opt',
  'io.containerd.nri.v1.nri',
  'io.containerd.snapshotter.v1.blockfile',
  'io.containerd.snapshotter.v1.erofs',
]

[grpc]
address = '{state}/containerd/containerd.sock'

[plugins.'io.containerd.cri.v1.images']
discard_unpacked_layers = true

[plugins.'io.containerd.cri.v1.images'.pinned_images]
sandbox = '{settings.REGISTRY_NAME}/{settings.PAUSE_IMAGE}'

[plugins.'io.containerd.cri.v1.images'.registry]
config_path = '{state}/config/certs.d'

[{runtime}]
# Without CAP_SYS_RESOURCE a process cannot lower its OOM score, and sandboxes would fail.
restrict_oom_score_adj = true
netns_mounts_under_state_dir = true
# By default it reads the usage of every pod each second, which costs most for finished ones.
stats_collect_period = '1m'

[{runtime}.cni]
bin_dirs = ['/usr/lib/cni', '/opt/cni/bin']
conf_dir = '{state}/config/cni'

[{runtime}.containerd]
default_runtime_name = 'runc'

[{runtime}.containerd.runtimes.runc]
runtime_type = 'io.containerd.runc.v2'
runtime_path = '{shim}'

[{runtime}.containerd.runtimes.runc.options]
BinaryName = '{runc}'
Root = '{state}/runc'
"""
