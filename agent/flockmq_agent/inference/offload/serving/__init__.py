"""What a device runs for itself and for others: a model or stage, its queue, and the answers it keeps."""
