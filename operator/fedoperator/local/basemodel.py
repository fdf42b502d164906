"""Fetches the base model that `spec.model.base.hub` names, for `fedtrain run`.

The files go to the usual Hugging Face cache. A snapshot there may hold whatever other programs have
downloaded, so scripts get `base/hub` in --out instead, which links to the `FILES` only. A
participant's own copy is linked in the same way. Scripts thus see exactly what the digest covers.
"""

import fnmatch
import hashlib
import json
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path

from fedoperator.api.status import FetchedModel
from fedoperator.api.training import Training
from fedoperator.local.folder import Folder, Refused
from fedtrain import contract

FILES = (
    *("model.safetensors", "model.safetensors.index.json", "model*-of-*.safetensors"),
    *("config.json", "generation_config.json", "preprocessor_config.json", "processor_config.json"),
    *("tokenizer.json", "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "vocab.txt", "merges.txt", "tekken.json", "source.spm", "target.spm"),
    *("tokenizer.model", "spiece.model", "spm.model", "sentencepiece*.model"),
    *("chat_template.jinja", "chat_template.json", "additional_chat_templates/*.jinja"),
    # Sentence Transformers describes its layers in these.
    *("modules.json", "config_sentence_transformers.json", "sentence_bert_config.json"),
    *("[0-9]_*/config.json", "[0-9]_*/model.safetensors"),
)
"""The weights, config and tokenizer of a model; no code and no pickles. Changing this list changes
digests, so that runs of an earlier version could not continue."""

_FIELD = "spec.model.base"


def provide(
    training: Training, folder: Folder, claims: Mapping[str, Path], *, quiet: bool = False
) -> FetchedModel:
    """Fetch the training's base model unless it is cached, and link it into --out.

    A training that has started keeps the commit in its status. Raises Refused if the model cannot
    be fetched, or if its digest differs from the spec's, the status's or that of an own copy.
    """
    base, recorded = training.spec.model.base, training.status.base
    assert base is not None
    assert base.hub is not None
    snapshot = _download(base.hub, recorded.commit if recorded else base.revision, quiet=quiet)
    _check_weights(snapshot, base.hub)
    digest = _link(snapshot, folder.base())
    if base.digest not in (None, digest):
        raise Refused(
            f"{_FIELD}.digest: commit {snapshot.name} of {base.hub} has the digest {digest}; "
            "correct the digest or the revision"
        )
    if recorded is not None and recorded.digest != digest:
        raise Refused(
            f"{_FIELD}.hub: the files in {snapshot} have changed since the training started; "
            f"remove {snapshot.parents[1]} to fetch them again"
        )
    for index, participant in enumerate(training.spec.participants):
        if participant.base is None:
            continue
        copy = claims[participant.base.claim_name] / (participant.base.path or "")
        if _link(copy, folder.base(participant.name)) != digest:
            raise Refused(
                f"spec.participants[{index}].base: {copy} does not have the files of commit "
                f"{snapshot.name} of {base.hub}; copy them there, or remove base"
            )
    return FetchedModel(hub=base.hub, commit=snapshot.name, digest=digest)


def _download(name: str, revision: str | None, *, quiet: bool) -> Path:
    """Return the model's snapshot in the cache, which is named after its commit."""
    try:
        import huggingface_hub
        from huggingface_hub.utils.tqdm import disable_progress_bars
    except ImportError as error:
        remedy = "pip install 'fedtrain[hub]'"
        raise Refused(f"{_FIELD}.hub: needs the package huggingface_hub; {remedy}") from error
    if quiet:
        disable_progress_bars()
    try:
        return Path(
            huggingface_hub.snapshot_download(name, revision=revision, allow_patterns=[*FILES])
        )
    except Exception as error:  # the errors of its HTTP client differ between its versions
        raise Refused(_explain(error, name, revision)) from error


def _explain(error: Exception, name: str, revision: str | None) -> str:
    from huggingface_hub import constants, errors

    login = "run `hf auth login` or set HF_TOKEN"
    if isinstance(error, errors.GatedRepoError):
        page = f"{constants.ENDPOINT}/{name}"
        return f"{_FIELD}.hub: {name} is gated; ask for access at {page}, then {login}"
    if isinstance(error, errors.RepositoryNotFoundError | errors.HFValidationError):
        return (
            f"{_FIELD}.hub: there is no model {name}; check the name, or if it is private, {login}"
        )
    if isinstance(error, errors.RevisionNotFoundError):
        return f"{_FIELD}.revision: {name} has no branch, tag or commit {revision}; use one it has"
    cause = error.__cause__ or error
    why = str(cause).strip().partition("\n")[0] or type(cause).__name__
    if isinstance(error, OSError) and error.errno is not None and error.filename is not None:
        return f"{_FIELD}.hub: {name} cannot be cached ({why}); set HF_HUB_CACHE to another folder"
    return (
        f"{_FIELD}.hub: {name} is not in the cache, and fetching it from {constants.ENDPOINT} "
        f"failed ({why}); check your network, HF_ENDPOINT, HF_TOKEN and HF_HUB_OFFLINE, or use a "
        "folder with claimName and --claim"
    )


def _check_weights(snapshot: Path, name: str) -> None:
    """Raise Refused unless the snapshot has model.safetensors, or an index and all its shards."""
    index, wanted = snapshot / contract.MODEL_INDEX_FILE, {contract.MODEL_FILE}
    if index.is_file() and not (snapshot / contract.MODEL_FILE).is_file():
        try:
            wanted = set(map(str, json.loads(index.read_bytes())["weight_map"].values()))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise Refused(f"{_FIELD}.hub: {index} is not an index; use another revision") from error
    if missing := sorted(wanted - set(_select_files(snapshot))):
        raise Refused(
            f"{_FIELD}.hub: found no {missing[0]} for {name}, and weights in other formats are not "
            "fetched because they can run code; use a revision with safetensors, or save the model "
            "with save_pretrained() and use claimName and --claim"
        )


def _select_files(source: Path) -> Iterable[str]:
    names = (path.relative_to(source).as_posix() for path in source.rglob("*") if path.is_file())
    return sorted(name for name in names if any(fnmatch.fnmatchcase(name, p) for p in FILES))


def _link(source: Path, target: Path) -> str:
    """Make `target` a folder of links to the model's files in `source`, and return their digest."""
    hashes = {}
    try:
        if target.exists():
            shutil.rmtree(target)
        for name in _select_files(source):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / name).symlink_to(source / name)
            with (target / name).open("rb") as file:
                hashes[name] = hashlib.file_digest(file, "sha256").hexdigest()
    except OSError as error:
        raise Refused(f"{_FIELD}: cannot link {source} to {target}: {error}") from error
    return contract.base_digest(hashes)
