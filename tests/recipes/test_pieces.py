"""A large corpus is tokenized in pieces, by any number of workers, and each piece only once."""

import gc
import gzip
import json
import os
import pickle
import random
import time
import weakref

import pyarrow
import pytest

from fedtrain.errors import DataError, TryAgain
from fedtrain.recipes.data import DataOptions, cache, file_digests, pieces, prepare_splits
from fedtrain.recipes.data.compression import open_bytes
from fedtrain.recipes.data.tokenizing import TokenizePass
from tests.support.recipes.parts import an_sft_encoder
from tests.support.recipes.records import decode, get_tokenizer, load
from tests.support.share_imitation import hide_names, mount_as, restrict_locks


def write_lines(count, seed=0):
    chance = random.Random(seed)
    texts = (f"text {n} " + "ä" * chance.randrange(60) for n in range(count))
    return "".join(json.dumps({"text": text}) + "\n" for text in texts)


def read(folder, cache="cache", workers=1, lines=None, **options):
    options = DataOptions(files=("*.jsonl*",), max_length=32, **options)
    encoder, log = an_sft_encoder(get_tokenizer(), options), [] if lines is None else lines
    splits = prepare_splits(
        folder, options, encoder, folder / cache, log=log.append, workers=workers
    )
    return [split and split.records for split in splits]


def list_pieces(folder):
    return {file.parent for file in folder.rglob("kept.values")}


@pytest.fixture
def small_pieces(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_BYTES", 1000)


@pytest.fixture
def written(monkeypatch):
    """The pieces that this process has begun to write."""
    begun, write = [], TokenizePass.write
    monkeypatch.setattr(
        TokenizePass, "write", lambda self, *given: begun.append(given[0]) or write(self, *given)
    )
    return begun


@pytest.mark.processes
@pytest.mark.parametrize("workers", [1, 3])
def test_neither_pieces_nor_workers_change_the_tokens_or_the_log(tmp_path, monkeypatch, workers):
    for number, count in enumerate([100, 2, 3, 60]):
        (tmp_path / f"{number}.jsonl").write_text(write_lines(count, number) + '{"text": ""}\n')
    (tmp_path / "4.jsonl").write_text(write_lines(300))
    lines, pieced_lines = [], []
    whole = read(tmp_path, "whole", lines=lines, hold_out=0.2)
    monkeypatch.setattr(pieces, "PIECE_BYTES", 1000)
    pieced = read(tmp_path, "pieced", workers, pieced_lines, hold_out=0.2)
    assert len(list_pieces(tmp_path / "whole")) == 1
    assert len(list_pieces(tmp_path / "pieced")) > 20
    assert [list(split) for split in pieced] == [list(split) for split in whole]
    assert list(pickle.loads(pickle.dumps(pieced[0]))) == list(whole[0])
    assert pieced[0].longest == whole[0].longest == (32, 32)
    assert pieced_lines == lines
    assert any("skipped" in line for line in lines)


@pytest.mark.processes
def test_a_worker_never_collects_the_garbage_of_its_rank(tmp_path, small_pieces, monkeypatch):
    """In a fork, freeing a GPU's tensor or a process group crashes or hangs."""
    (tmp_path / "0.jsonl").write_text(write_lines(300))
    cycle = type("Cycle", (), {})
    garbage = weakref.ref(cycle)
    rank, work, seen = os.getpid(), pieces.Corpus._work, tmp_path / "seen"

    def collect_and_work(self, *given, **more):
        if os.getpid() != rank:
            gc.collect()
            seen.symlink_to("kept" if garbage() else "freed")
        deadline = time.monotonic() + 60
        while not seen.is_symlink() and time.monotonic() < deadline:
            time.sleep(0.01)
        work(self, *given, **more)

    monkeypatch.setattr(pieces.Corpus, "_work", collect_and_work)
    gc.disable()
    del cycle
    try:
        read(tmp_path, workers=2)
    finally:
        gc.enable()
    assert os.readlink(seen) == "kept"


def test_finished_pieces_survive_an_interruption(tmp_path, small_pieces, written, monkeypatch):
    (tmp_path / "a.jsonl").write_text(write_lines(100))
    expected, total = list(read(tmp_path, "whole")[0]), len(written)
    written.clear()
    encode = TokenizePass._encode

    def stop_in_the_fifth_piece(self, *given):
        if len(written) == 5:
            raise KeyboardInterrupt
        return encode(self, *given)

    with monkeypatch.context() as patch:
        patch.setattr(TokenizePass, "_encode", stop_in_the_fifth_piece)
        with pytest.raises(KeyboardInterrupt):
            read(tmp_path)
    written.clear()
    assert list(read(tmp_path)[0]) == expected
    assert len(written) == total - 4 > 0


@pytest.mark.processes
def test_a_damaged_file_is_reported_whichever_worker_meets_it(tmp_path, small_pieces):
    (tmp_path / "a.jsonl").write_text(write_lines(100))
    (tmp_path / "b.jsonl.gz").write_bytes(gzip.compress(write_lines(300).encode())[:-40])
    with pytest.raises(DataError, match=r"b\.jsonl\.gz"):
        read(tmp_path, workers=3)


def test_only_a_changed_file_is_read_again_and_its_old_tokens_go(tmp_path, small_pieces, written):
    for name in "ab":
        (tmp_path / f"{name}.jsonl").write_text(write_lines(50))
    (tmp_path / "c.jsonl").write_text(json.dumps({"text": "a secret"}) + "\n" + write_lines(50))
    read(tmp_path)
    before = list_pieces(tmp_path)
    (tmp_path / "c.jsonl").write_text(write_lines(50, seed=1))
    written.clear()
    assert not any("secret" in text for text, _ in decode(read(tmp_path)[0]))
    assert len({piece.parent for piece in written}) == 1
    assert len({piece.parent for piece in list_pieces(tmp_path)}) == 3
    assert len({piece.parent for piece in before - list_pieces(tmp_path)}) == 1


@pytest.mark.parametrize("grows", [False, True])
def test_pieces_of_two_versions_of_a_file_are_never_joined(
    tmp_path, small_pieces, monkeypatch, grows
):
    (file := tmp_path / "a.jsonl").write_text(write_lines(100))
    write = TokenizePass.write

    def replace_in_the_third_piece(self, piece, *given):
        if piece.stem == "2":
            kept = file.read_text() if grows else ""
            (tmp_path / "new").write_text(kept + write_lines(90, seed=1))
            (tmp_path / "new").replace(file)
        return write(self, piece, *given)

    with monkeypatch.context() as patch:
        patch.setattr(TokenizePass, "write", replace_in_the_third_piece)
        with pytest.raises(TryAgain, match="changed"):
            read(tmp_path)
    assert list(read(tmp_path)[0]) == list(read(tmp_path, "fresh")[0])


@pytest.mark.promise
def test_a_compressed_copy_of_a_table_has_the_same_people(tmp_path):
    (tmp_path / "train.jsonl").write_text('{"text": "Visit  One"}\n')
    (tmp_path / "train.csv").write_text("text\nVisit  One\n")
    (tmp_path / "train.csv.gz").write_bytes(gzip.compress(b"text\nvisit one\n"))
    records, _ = load(tmp_path, "train.*", private=True, one_record_per_patient=True)
    assert records.list_patients().tolist() == [0, 0, 0]


@pytest.mark.thorough
@pytest.mark.parametrize("file_limit", [1024, 64])
def test_pieces_stay_open_up_to_the_limit_on_files(tmp_path, monkeypatch, file_limit):
    (tmp_path / "a.jsonl").write_text('{"text": "a"}\n' * 70)
    monkeypatch.setattr(pieces, "PIECE_BYTES", 1)
    sysconf, map_file, opened = os.sysconf, cache._map, []
    monkeypatch.setattr(os, "sysconf", lambda n: file_limit if n == "SC_OPEN_MAX" else sysconf(n))
    records, _ = read(tmp_path)
    before = len(os.listdir("/dev/fd"))
    expected = list(records)
    monkeypatch.setattr(cache, "_map", lambda *given: opened.append(given) or map_file(*given))
    assert list(records) == expected
    assert len(os.listdir("/dev/fd")) - before <= file_limit / 4
    assert bool(opened) == (file_limit == 64)


def test_a_file_is_hashed_again_only_after_a_change_even_one_that_keeps_its_mtime(
    tmp_path, monkeypatch
):
    hashed, hash_file = [], file_digests.hash_start
    monkeypatch.setattr(file_digests, "hash_start", lambda p: hashed.append(p) or hash_file(p))
    (file := tmp_path / "a").write_text("old")

    def digest():
        return file_digests.hash_files(tmp_path, ["a"], tmp_path / "notes")["a"]

    # A file that has just changed may change again within the same tick of the clock.
    monkeypatch.setattr(file_digests, "_SETTLING_NS", 10**12)
    old = digest()
    assert (digest(), len(hashed)) == (old, 2)
    monkeypatch.setattr(file_digests, "_SETTLING_NS", -(10**12))
    assert (digest(), digest(), len(hashed)) == (old, old, 3)
    status = file.stat()
    while file.stat().st_ctime_ns == status.st_ctime_ns:
        file.write_text("new")
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert digest() != old


def compress(text, suffix):
    """In two members or frames, as parallel compressors and `cat` make them."""
    halves = text.encode()[:30], text.encode()[30:]
    pack = gzip.compress if suffix == "gz" else lambda b: pyarrow.compress(b, "zstd", asbytes=True)
    return b"".join(map(pack, halves))


TEXTS = {
    "a.jsonl": write_lines(20),
    "a.json": json.dumps([{"text": f"text {n}"} for n in range(20)]),
    "a.csv": "\ufeffprompt;completion\r\n" + "".join(f"q{n};ä{n}\r\n" for n in range(20)),
    "a.txt": "A plain text that is longer than one member.\n",
}


@pytest.mark.parametrize("suffix", ["gz", "zst"])
@pytest.mark.parametrize("name", TEXTS)
def test_a_compressed_file_reads_like_the_plain_one(tmp_path, name, suffix):
    expected = list(load(tmp_path, name, TEXTS[name])[0])
    assert list(load(tmp_path, f"{name}.{suffix}", compress(TEXTS[name], suffix))[0]) == expected


@pytest.mark.parametrize("suffix", ["gz", "zst"])
@pytest.mark.parametrize("is_cut", [True, False])
def test_a_file_that_is_cut_short_or_not_compressed_is_refused(tmp_path, suffix, is_cut):
    text = write_lines(500)
    content = compress(text, suffix)[:-40] if is_cut else text
    with pytest.raises(DataError, match=f"a.jsonl.{suffix}.*cut short, damaged, or not compressed"):
        load(tmp_path, f"a.jsonl.{suffix}", content)


@pytest.mark.parametrize("suffix", ["gz", "zst"])
def test_a_reader_may_seek_in_a_compressed_file_up_to_its_damage(tmp_path, suffix):
    text = write_lines(500)
    (path := tmp_path / f"a.jsonl.{suffix}").write_bytes(compress(text, suffix)[:-40])
    with open_bytes(path) as file:
        for place in (20, 5):
            assert file.raw.seek(place) == place
            assert file.raw.read(5) == text.encode()[place : place + 5]
        with pytest.raises(DataError, match="cut short"):
            file.raw.seek(len(text))


def test_a_piece_that_another_node_has_finished_is_kept(tmp_path, written, monkeypatch):
    (tmp_path / "a.jsonl").write_text(write_lines(10))
    expected, work = list(read(tmp_path)[0]), pieces.Corpus._work
    finished = list_pieces(tmp_path)

    def work_with_an_old_view(*given, **named):
        hide_names(monkeypatch, *finished)
        work(*given, **named)

    restrict_locks(monkeypatch)
    monkeypatch.setattr(pieces.Corpus, "_work", work_with_an_old_view)
    assert list(read(tmp_path)[0]) == expected
    assert len(written) == 1


@pytest.mark.parametrize("nodes", [1, 2])
def test_several_nodes_are_warned_of_local_locks(tmp_path, monkeypatch, capsys, nodes):
    (tmp_path / "a.jsonl").write_text(write_lines(10))
    mount_as(monkeypatch, tmp_path, "cifs", "rw,nobrl")
    monkeypatch.setenv("WORLD_SIZE", str(nodes))
    read(tmp_path)
    assert ("mounted with nobrl" in capsys.readouterr().err) == (nodes > 1)
