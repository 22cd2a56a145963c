"""The record of why a device's commands have stopped or fallen back."""
