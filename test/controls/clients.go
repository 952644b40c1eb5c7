package controls

// clients has the controls for what stock clients could do to others.
var clients = []Control{
	{
		"reserved-queue", "a reader joins the recorders, and messages are not stored",
		[]Edit{{"internal/control/access/queue_groups.go", "grant.hasPlainSubjects() && denied == nil {", "false {"}},
		[]Test{{Dir: "test/rooms", Name: "TestStockClients/recorder_queue", WantMessage: "a reader has joined the recorders"}},
	},
	{
		"old-recorder-queue", "the same in a room that became durable before level 8",
		[]Edit{{"internal/control/access/queue_groups.go", "if grant.Grown {", "if false {"}},
		[]Test{{Dir: "test/rooms", Name: "TestStockClients/recorder_queue_from_level_7", WantMessage: "has joined the recorders"}},
	},
	{
		"restricted-queues", "a reader takes jobs from workers although the room forbids it",
		[]Edit{{"internal/control/access/queue_groups.go", "if g.OwnQueuesOnly {", "if false {"}},
		[]Test{{Dir: "test/rooms", Name: "TestStockClients/restricted_queues", WantMessage: "a reader joins the queue group"}},
	},
	{
		"restricting-closes", "a reader who is in a queue group stays there when the room forbids it",
		[]Edit{{"internal/control/access/rights.go", "!g.OwnQueuesOnly || other.OwnQueuesOnly", "true"}},
		[]Test{{Dir: "internal/control/access", Name: "TestRestrictingQueuesEndsWiderSessions"}},
	},
	{
		"clear-text", "an encrypted room stores messages and files in the clear",
		[]Edit{
			{"services/membership/internal/rooms/recorder/store.go", "if room.encrypted &&", "if false &&"},
			{"services/membership/internal/api/blobs.go", "if mustBeEncrypted && remaining == size", "if false && remaining == size"},
		},
		[]Test{{Dir: "test/rooms", Name: "TestStockClients/clear_text", WantMessage: "clear text over the subjects"}},
	},
	{
		"unavailable-stream", "a room that works on no node is OK",
		[]Edit{{"services/membership/internal/node/unavailable.go", `return len(n.unavailableStreamsLocked())`, `return 0`}},
		[]Test{{Dir: "services/membership/internal/node", Name: "TestUnavailableStreams"}},
	},
	{
		"ack-format", "a node serves although no job can be acknowledged on it",
		[]Edit{{"services/membership/internal/node/health/readiness.go", `{"features", c.featureFault},`, `{"features", ""},`}},
		[]Test{{Dir: "test/nodes", Name: "TestIncompatibleFeatureFlag", WantMessage: "to name the flag"}},
	},
	{
		"missing-callout", "a node that rejects every user stays in the load balancer",
		[]Edit{{"services/membership/internal/node/health/readiness.go", `c.serverWithoutCallout != ""`, `false`}},
		[]Test{{Dir: "test/network", Name: "TestLoadBalancerProbes", WantMessage: "HAProxy to mark only n2 as down"}},
	},
	{
		"foreign-listener", "a node with a leaf node listener says that it enforces access",
		[]Edit{{"services/membership/internal/node/health/security.go", `&& listenerFault == ""`, `|| listenerFault != ""`}},
		[]Test{{Dir: "test/rooms", Name: "TestStockClients/foreign_listener", WantMessage: "/healthz to name the listener"}},
	},
	{
		"scrape-secret", "anybody reads the metrics over the API's port",
		[]Edit{{"services/membership/internal/api/exposition/handler.go", "if !access.Allows(bearerToken(r)) {", "if false {"}},
		[]Test{{Dir: "services/membership/internal/api/exposition", Name: "TestScrapeNeedsTheCurrentSecret", WantMessage: "status 200, want 401"}},
	},
	{
		"scrape-ended-secret", "an operator's older file passes for the secret of the metrics",
		[]Edit{{"cli/unibusctl/internal/ops/monitoring/secret.go", "if !(scrape.Access{Hashes: hashes}).Allows(secret) {", "if false {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/monitoring", Name: "TestPlanSecret", WantMessage: "another operator has replaced it"}},
	},
	{
		"anonymous-probe", "a server with a new configuration is not tried with an anonymous login",
		[]Edit{{"services/membership/internal/node/health/anonymous_probe.go", " && current == r.config", ""}},
		[]Test{{Dir: "services/membership/internal/node/health", Name: "TestRefusalProofEnds", WantMessage: "after a reload"}},
	},
	{
		"stock-error", "a stock publisher takes a refusal for a success",
		[]Edit{{"services/membership/internal/rooms/recorder/stock_ack.go", "ack.Error = apiErr", "_ = apiErr"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestStockAck"}},
	},
	{
		"sender-bound-id", "a member uses up the message ids of another",
		[]Edit{{"services/membership/internal/rooms/recorder/headers.go", `sender.NKey()+":"+id`, "id"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestStoredHeaders", WantMessage: "a stock id"}},
	},
	{
		"state-never-evicts", "a member fills a state room, which deletes the values of others",
		[]Edit{
			{"internal/room/history/history.go", "config.Discard = jetstream.DiscardNew", "config.Discard = jetstream.DiscardOld"},
			{"services/membership/internal/rooms/recorder/state_space.go", "case !c.grows:", "case !c.isNewTopic:"}, // this check would refuse the value first
		},
		[]Test{{Dir: "test/rooms", Name: "TestLastValue/full_state_room", WantMessage: "a growing value"}},
	},
	{
		"frame-memory", "messages without a payload fill the memory of a node with their headers",
		[]Edit{{"services/membership/internal/rooms/recorder/store.go", "max(m.wireSize, len(m.Data))", "len(m.Data)"}},
		[]Test{{Dir: "services/membership/internal/rooms/recorder", Name: "TestWholeFramesCountAgainstTheMemoryLimit"}},
	},
}
