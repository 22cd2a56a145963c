"""The delivery log: stores each message once for all its later readers.

A reader is a session that is behind, a bridge, `[store] keep`, or the sensors with `keep`. Without readers nothing is
logged. Shared subscriptions have queues of their own, since they finish messages one by one. A bridge is a reader
even while it keeps up: each gateway writes every message once, so that a kill loses none.

New entries and positions are part of the turn's record in the journal, so they cost no further write or sync.
docs/developers/protocol.md#the-delivery-log has the format.
"""
