"""What a camera sees: pictures for detection models, their outputs as boxes, and the zones and lines in a picture."""
