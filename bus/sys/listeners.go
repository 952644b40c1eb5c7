package sys

// ForeignListener is a way into a nats-server other than its client and route ports. It can have
// logins of its own, which never reach the auth callout.
type ForeignListener struct {
	Kind string // gateway, leafnode, mqtt or websocket
	Open bool
}

// ForeignListeners returns every kind, open or not. An outgoing leaf node connection counts too,
// because the other end can then use the account.
func (v *Varz) ForeignListeners() []ForeignListener {
	return []ForeignListener{
		{"gateway", v.Gateway.Port != 0},
		{"leafnode", v.Leaf.Port != 0 || len(v.Leaf.Remotes) > 0},
		{"mqtt", v.MQTT.Port != 0},
		{"websocket", v.Websocket.Port != 0},
	}
}
