"""Creates a training's files in the agent's work folder."""

from fedoperator.api.trainer import TrainerFields
from fedoperator.protocol.offers import Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import storage
from fedtrain import contract
from fedtrain.contract import ModelRef, ParticipantTask, Role

UID = "1a2b3c4d-0000-4000-8000-000000000000"
DIGEST = f"sha256:{'0' * 64}"


def training(number: int, uid: str = UID, digest: str = DIGEST) -> Offer:
    """The offer to train in a round, from the global model of the round before."""
    task = ParticipantTask(
        role=Role.TRAIN,
        training="digits",
        uid=uid,
        round=number,
        participant="north",
        attempt=1,
        output=contract.update_folder("north", number, 1),
        model=ModelRef(path=contract.global_folder(number - 1, 1), digest=digest),
    )
    return Offer(task=task, trainer=TrainerFields(image="none", command=["python", "train.py"]))


def done(folder: RunDir, offer: Offer) -> None:
    """Write the files that the offered work leaves at the site."""
    storage.make_folders(folder, offer)
    model = storage.model_folder(folder, offer)
    assert model is not None
    for path in (model, storage.output_folder(folder, offer)):
        path.mkdir(parents=True)
    (model / "manifest.json").write_text(f'{{"digest": "{DIGEST}"}}')
    storage.upload_state_file(folder, offer).touch()
