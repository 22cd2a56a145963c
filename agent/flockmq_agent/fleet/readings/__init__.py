"""The newest readings as state: repairs missed ones, and stores those of this device."""
