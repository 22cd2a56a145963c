"""What operators sign: versions of models, and settings. Signs it, and decides what counts on a device."""
