"""`up` restarts a cluster with the same or a newer Kubernetes, and refuses an older one."""

import pytest

from devcluster import report, version

pytestmark = pytest.mark.release


@pytest.mark.parametrize("later", ["v1.34.3", "v1.34.0", "v1.37.2", "v1.100.0"])
def test_the_same_or_a_newer_minor_version_is_recorded(tmp_path, later):
    version.record(tmp_path, "Kubernetes v1.34.3")
    version.record(tmp_path, f"Kubernetes {later}")
    assert later in (tmp_path / "version").read_text()


def test_an_older_version_is_refused_each_time(tmp_path):
    version.record(tmp_path, "Kubernetes v1.37.2")
    for _ in range(2):
        with pytest.raises(
            report.DevclusterError, match=r"v1\.37\.2 .* v1\.34\.3; run `make down`"
        ):
            version.record(tmp_path, "Kubernetes v1.34.3")
