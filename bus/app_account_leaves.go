package bus

// LeafSettings are what a leaf node must know of the cluster.
type LeafSettings struct {
	Addresses  []string `json:"addresses" doc:"The address (host:port) on which each node accepts leaf node connections."`
	MaxPayload int64    `json:"max_payload" doc:"The maximum message size, in bytes. A leaf node that sends a larger message is disconnected."`
	CA         string   `json:"ca,omitempty" doc:"The CA certificates that a leaf node must trust, in PEM format. Only included if the request has the app_account parameter."`
}
