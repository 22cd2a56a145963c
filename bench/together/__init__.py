"""The processes of `together`: devices that offload inference, and a gRPC server to compare them with."""
