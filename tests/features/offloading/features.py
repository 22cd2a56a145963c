"""Features for tests: constants."""


class Constant:
    horizon_s = 0.0

    def note(self, observation, world):
        return None

    def fill(self, into):
        into[...] = 0.5

    def state_age_ns(self):
        return 0


def make(device, options):
    return Constant()
