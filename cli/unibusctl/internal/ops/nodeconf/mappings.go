package nodeconf

// Mapping is a subject mapping of nats-server.
type Mapping struct {
	From, To string
	Purpose  string // a comment for accounts.conf
}

// Mappings returns the subject mappings of the NATS account BUS, which holds the rooms, on the given node. They route a
// user's JetStream calls and requests to the gateway, which authorizes them, on the node to which the user is
// connected. Each entry has the source subject, the destination, and a description.
func Mappings(node string) []Mapping {
	return []Mapping{
		{"js.*.>", "js.$1." + node + ".>", "the JetStream API of a user"},
		{
			"$JS.ACK.*.*.*.*.*.*.*", "reply.{{split(2,~)}}.ack." + node + ".$1.$3.$4.$5.$6.$7",
			"acks; a consumer is named OWNER~NAME, so permissions can tell whose it is",
		},
		{"acked.*.*.*.*.*.*.*", "$JS.ACK.$1.$2.$3.$4.$5.$6.$7", "acks that the gateway has checked"},
		{"ask.*.*.>", "asking." + node + ".$1.$2.>", "requests in a room"},
		{"asked.*.*.>", "ask.$1.$2.>", "requests that the gateway has checked"},
	}
}
