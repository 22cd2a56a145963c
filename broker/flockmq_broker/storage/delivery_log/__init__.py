"""The delivery log: stores each message once for all who will consume it later.

Each consumer has a *cursor*. A consumer is a session that is behind, a bridge, `[store] keep`, or the sensors with
`keep`. Without cursors nothing is logged. Shared subscriptions have queues of their own, since they finish messages one
by one. A bridge has a cursor even while it keeps up: each gateway writes every message once, so that a kill loses none.

New entries and positions are part of the turn's record in the journal, so they cost no further write or sync.
docs/developers/delivery-log.md has the format.

An entry takes about 60 bytes at its publisher, where it refers to the stored bundle. Elsewhere it takes its topic, its
payload and 52 bytes. For a message of 100 bytes, two gateways together write about 800 bytes, of which their entries
are 216. A sync costs the disk 8,000 bytes, so entries hardly count beside it.
"""
