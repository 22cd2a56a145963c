"""Model versions as files: manifests, packages, and the library of files on a device."""
