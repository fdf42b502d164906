"""The comparison of unequal members is fair."""

import gzip
import json

from benchmarks.gain import members


def test_no_disease_is_both_learned_and_tested(tmp_path):
    rows = [{"topic": n // 7, "question": f"{n}?", "opening": n // 7} for n in range(1000)]
    for name in members.MEDQUAD_SIZES:
        text = "\n".join(map(json.dumps, rows))
        (tmp_path / f"{name}.jsonl.gz").write_bytes(gzip.compress(text.encode()))
    for name, member in members.split_medquad(tmp_path).items():
        parts = [member.train, member.validation, member.test]
        topics = [{one.completion for one in part} for part in parts]
        assert len(set.union(*topics)) == sum(map(len, topics))
        assert len(member.train) == members.MEDQUAD_SIZES[name]
