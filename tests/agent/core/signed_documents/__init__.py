"""What operators sign: the same for versions of models and for settings."""
