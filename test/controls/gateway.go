package controls

const gatewayDir = "services/membership/internal/rooms/gateway"

func inGateway(file, old, replacement string) Edit {
	return Edit{gatewayDir + "/" + file, old, replacement}
}

func gatewayUnitTest(name string) []Test { return []Test{{Dir: gatewayDir, Name: name}} }

func gatewayLiveTest(name, message string) []Test {
	return []Test{{Dir: "test/gateway", Name: name, WantMessage: message}}
}

const stillReceives = "a removed user still receives"

// gateway has the controls for JetStream in rooms. The subtests of a live test lose their protections together.
var gateway = []Control{
	{
		"gateway-reply", "a member makes the server publish a room's messages on any subject",
		[]Edit{inGateway("api.go", "if err != nil || inboxOwner(m.Reply) != nkey {", "if err != nil {")},
		gatewayLiveTest("TestGateway/reply_subjects", "a member has written outside their rooms"),
	},
	{
		"gateway-deliver-subject", "a member makes a push consumer publish into a foreign room",
		[]Edit{inGateway("consumer_config.go", `case c.DeliverSubject != "" && inboxOwner(c.DeliverSubject) != name.owner:`,
			"case false:")},
		gatewayUnitTest("TestConsumerConfig"),
	},
	{
		"gateway-filter", "a filter names another room",
		[]Edit{inGateway("consumer_config.go", `if filter != "" && filter != ">" && !strings.HasPrefix(filter, prefix) {`,
			`if filter == "?" {`)},
		gatewayUnitTest("TestConsumerConfig"),
	},
	{
		"gateway-replicas", "a consumer on a paused node survives its deletion",
		[]Edit{inGateway("consumer_config.go", "= stream.Replicas\n\t\tc.MemoryStorage = true", "= stream.Replicas/3\n\t\tc.MemoryStorage = true")},
		gatewayUnitTest("TestConsumerConfig"),
	},
	{
		"gateway-unknown-field", "a member sets a field that the gateway does not know",
		[]Edit{inGateway("request.go", "d.DisallowUnknownFields()", "")},
		gatewayUnitTest("TestParseCall"),
	},
	{
		"gateway-name", "a member names another user's consumer",
		[]Edit{inGateway("request.go", "if !isAlphanumeric && !isSeparator {", "if false && !isAlphanumeric && !isSeparator {")},
		gatewayUnitTest("TestParseCall"),
	},
	{
		"gateway-member", "anybody reads any durable room",
		[]Edit{inGateway("decide.go", "case grant.Role.Rank() == 0:", "case grant.Role.Rank() == 0:\nreturn grant, nil\ncase false:")},
		gatewayUnitTest("TestDecide"),
	},
	{
		"gateway-admitted", "a suspended user's request that was under way is served",
		[]Edit{inGateway("decide.go", "userAccess.Admitted(now); !admitted {", "userAccess.Admitted(now); !admitted && false {")},
		gatewayUnitTest("TestDecide"),
	},
	{
		"gateway-shared-pull", "a reader takes the jobs of a queue",
		[]Edit{inGateway("decide.go", "r.role = bus.Writer", "r.role = bus.Reader")},
		gatewayUnitTest("TestDecide"),
	},
	{
		"gateway-shared-config", "a writer deletes a queue",
		[]Edit{inGateway("decide.go", "r.role = bus.Owner", "r.role = bus.Writer")},
		gatewayUnitTest("TestDecide"),
	},
	{
		"gateway-ack-next", "an ack pulls a message without a decision",
		[]Edit{inGateway("request.go", `case "", "+ACK", "+OK", "+WPI":`, `case "", "+ACK", "+OK", "+WPI", "+NXT":`)},
		gatewayUnitTest("TestParseAck"),
	},
	{
		"gateway-ack-room", "a writer of one room names the queue of another in an ack",
		[]Edit{inGateway("request.go", "if a.consumer.isShared() && a.consumer.owner != string(a.room) {", "if false {")},
		gatewayUnitTest("TestParseAck"),
	},
	{
		"gateway-ack-reply", "a member makes the server confirm an ack on any subject",
		[]Edit{inGateway("pull.go", "return nkey == a.consumer.owner", "return true")},
		gatewayLiveTest("TestGateway/acks", "a member has written outside their rooms"),
	},
	{
		"gateway-quota", "parallel requests create any number of consumers",
		[]Edit{inGateway("consumers.go", "return nil, g.checkQuotas(ctx, user, call.room, name, union(names, inFlight))", "return nil, nil")},
		gatewayLiveTest("TestGateway/quotas", "one user has created 15 consumers"),
	},
	{
		"gateway-end-pulls", "a former writer takes jobs with a pull from before",
		[]Edit{inGateway("fence.go", "case cancelPulls && name.isShared():", "case false:")},
		gatewayLiveTest("TestGateway/demote", "a former writer still takes jobs"),
	},
	{
		"gateway-dependent-rooms", "a user who has lost a room through another one goes on reading it",
		[]Edit{inGateway("changes.go", "rooms = state.DependentRooms(c)", "_ = room")},
		gatewayLiveTest("TestGateway/through", stillReceives),
	},
	{
		"gateway-early-end", "a temporary member reads on until the expiry is recorded",
		[]Edit{inGateway("gateway.go", "\t\tg.fenceBeforeExpiries,\n", "")},
		gatewayLiveTest("TestGateway/expire", `a removed user still receives: ["durable-push expired`),
	},
	{
		"gateway-fence", "a removed user's consumers go on delivering",
		[]Edit{inGateway("changes.go", "\t\trooms = append(rooms, c.Room)\n", "")},
		[]Test{{Dir: gatewayDir, Name: "TestRoomsToFence"}},
	},
	{
		"gateway-fence-at-lease", "a user who was removed while no gateway ran receives what is stored before the first fence",
		[]Edit{inGateway("fence_queue.go", "fenceRequest{cancelPulls: true, stopStoringAt: state.Now, mayBeConfirmed: true}",
			"fenceRequest{cancelPulls: true}")},
		gatewayLiveTest("TestGatewayFence/all_dead", stillReceives),
	},
	{
		"gateway-failed-fence", "a removal whose fence has failed counts as confirmed",
		[]Edit{{"internal/control/change/disconnect.go", "len(unfenced) > 0 {", "len(unfenced) < 0 {"}},
		gatewayLiveTest("TestGatewayFence/failing", "a removal whose fence fails counts as confirmed"),
	},
	{
		"gateway-second-fence", "a gateway that has died may have forwarded a pull after the fences of the others",
		[]Edit{{"internal/control/change/fence.go", "if !slices.ContainsFunc(didNotAck, isGateway) && !", "if !"}},
		[]Test{{Dir: "internal/control/change", Name: "TestGatewaysToRequest"}},
	},
	{
		"gateway-standby", "every gateway serves every node, and pulls overtake their subscriptions",
		[]Edit{inGateway("standby.go", "serve[node] = hasLease && isSilent", "serve[node] = hasLease")},
		gatewayUnitTest("TestNodesToServe"),
	},
	{
		"gateway-repeated-leave", "a former member interrupts the workers of a room at will",
		[]Edit{inGateway("changes.go", "cancelPulls: !isRepeat,", "cancelPulls: !isRepeat || true,")},
		gatewayLiveTest("TestNeighbours", "a former member has ended the pulls"),
	},
	{
		"state-room-share", "one sender keeps the others from changing their values",
		[]Edit{{"services/membership/internal/rooms/recorder/state_space.go", "case !c.grows:", "case !c.isNewTopic:"}},
		[]Test{{Dir: "test/rooms", Name: "TestLastValue/state_room_with_a_greedy_sender", WantMessage: "the other sender's topic"}},
	},
}
