"""Each class of topics keeps its rights, exports and handling. A wrong column would change them without an error."""

import re

from flockmq_broker.security.acl.permissions import needs_signature, origin_may_publish, right_for
from flockmq_broker.topics.contract import TABLE
from flockmq_broker.topics.device_records import has_records
from flockmq_broker.topics.obsolete import is_renewed_value, own_lifetime_ms

# The class; the right that a client needs at the device that the topic names, and at another; its origins; its traits.
ANSWERS = """\
heartbeat            own     -       named  exported expires
status               own     -       named  exported renewed
obstacle             own     -       named  exported input tracker expires
tracks               own     -       named  exported input expires
landmark             alerts  alerts  any    exported tracker renewed
floor                own     -       named  exported renewed
count                own     -       named  exported tracker renewed
outdone-count        alerts  alerts  any
hourly               own     -       named  exported
task                 own     -       named  exported renewed
model                signed  signed  any    signed
model-status         own     -       named  exported renewed
setting              signed  signed  any    signed
device-setting       signed  signed  any    signed
unconfirmed-setting  signed  signed  any
outdone              alerts  alerts  any
resources            own     -       named  exported expires
sensor               own     -       named  exported input
inference            own     -       named  exported input
link                 own     -       named  exported renewed
alert                alerts  alerts  any    exported
lesson               own     -       named  renewed
bridge               own     -       named  expires
picture              own     -       named
commands             other   other   named  records
wanted               other   other   named  records
certificate          signed  signed  any
retired-certificate  signed  signed  any
revocation           signed  signed  any
fleet-key            signed  signed  any
call                 calls   -       named
reply                calls   -       named
chunk                calls   -       named
local                local   local   any    exported
frame                -       -       any    exported
announcement         -       -       any    exported
other                other   other   any
"""


def answers(row):
    topic = re.sub(r"\{\w+\}|#", "a", row.pattern)
    traits = {
        "exported": not row.stays_in_site,
        "signed": needs_signature(topic),
        "records": has_records(topic),
        "input": row.is_model_input,
        "tracker": row.is_tracker_output,
        "expires": own_lifetime_ms(topic, b"1"),
        "renewed": is_renewed_value(topic, b"1"),
    }
    rights = (right_for(topic, device) for device in "ab")
    return [
        row.name,
        *(right.name.lower() if right else "-" for right in rights),
        "any" if origin_may_publish("b", topic, b"1", 1) else "named",
        *(name for name, holds in traits.items() if holds),
    ]


def test_each_class_has_its_recorded_answers():
    assert [answers(row) for row in TABLE] == [line.split() for line in ANSWERS.splitlines()]
