"""Maps the messages of vehicles, cameras, radars and tags to scans and poses. jq runs in a process of its own."""
