package protocol

// WebSocketPath is the path on the API port at which clients speak the NATS protocol over WebSocket.
const WebSocketPath = "/nats"

// NodesHeader is in the response to each authenticated request. It is a comma list of the nodes that the
// responding node knows, each with its name and the addresses of its API and, if known, its NATS server:
//
//	n1 https://192.0.2.1:8470 tls://192.0.2.1:4250, n2 https://192.0.2.2:8470 tls://192.0.2.2:4250
const NodesHeader = "Unibus-Nodes"

// SystemCA is a special CA file name that selects the operating system's trusted CAs. Use it for a load balancer with a
// public certificate.
const SystemCA = "system"
