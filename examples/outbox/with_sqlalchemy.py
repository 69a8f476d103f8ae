import os

from sqlalchemy import BigInteger, create_engine
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    MappedAsDataclass,
    Session,
    mapped_column,
)
from wrs_client import outbox_cancel_group, outbox_row


class Unmanaged(MappedAsDataclass, DeclarativeBase):
    """A base of its own keeps the table out of Alembic's `target_metadata`."""


class Outbox(Unmanaged):
    __tablename__ = "outbox"
    __table_args__ = ({"schema": "wrs"},)
    id: Mapped[int] = mapped_column(BigInteger, primary_key=True, init=False)
    channel: Mapped[str]
    data: Mapped[str]
    options: Mapped[str] = mapped_column(JSONB)


with Session(create_engine(os.environ["DATABASE_URL"])) as session, session.begin():
    session.add(Outbox(*outbox_row("room:order-7", {"status": "accepted"}, name="status")))
    session.add(Outbox(*outbox_cancel_group("jobs:deadline", "order-7")))
    session.add(Outbox(*outbox_row("jobs:deadline", {"order": 7}, group="order-7", delay="30m")))
