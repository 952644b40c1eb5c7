package controls

const askFile = "services/membership/internal/rooms/gateway/ask.go"

// liveTest names a subtest of TestLiveRequests.
func liveTest(part, message string) []Test {
	return []Test{{Dir: "test/rooms", Name: "TestLiveRequests/" + part, WantMessage: message}}
}

// requests has the protections of live requests and their responses.
var requests = []Control{
	{
		"request-writer", "readers and non-members send requests to the responders of any room",
		[]Edit{{
			askFile, "if err != nil {\n\t\treturn err\n\t}\n\tif _, err := bus.ParseTopic", "if _, err := bus.ParseTopic",
		}},
		liveTest("outsiders_request", "requests of outsiders arrive"),
	},
	{
		"request-inbox", "a writer makes the gateway publish responses on any subject",
		[]Edit{{askFile, "err != nil || !protocol.IsOwnInbox(requester, m.Reply) {", "err != nil {"}},
		liveTest("foreign_reply_subject", "requests with foreign reply subjects arrive"),
	},
	{
		"request-subscribers", "readers receive requests, and take them from queue groups",
		[]Edit{{"internal/control/access/rights.go", "if g.Role.MayPublish() && !g.Encrypted &&", "if !g.Encrypted &&"}},
		liveTest("outsiders_subscribe", "an outsider subscribes to ask.private.>"),
	},
	{
		"response-room", "whoever learns a reply subject responds through a room of their own",
		[]Edit{{askFile, "hasResponderKey := origin != string(request.room)", `hasResponderKey := strings.HasPrefix(origin, "U")`}},
		liveTest("outsiders_respond", "an outsider responds through their own room"),
	},
	{
		"response-writer", "whoever learns a reply subject responds under their own name",
		[]Edit{{askFile, "g.checkWriter(responder, request.room); err != nil ||", "g.checkWriter(responder, request.room); false ||"}},
		liveTest("outsiders_respond", "an outsider responds under their own name"),
	},
	{
		"response-requester", "a removed member still gets the responses to an open request",
		[]Edit{{askFile, "g.checkWriter(request.requester, request.room); err != nil ||", "g.checkWriter(request.requester, request.room); false ||"}},
		liveTest("lost_access", "a removed requester gets the response"),
	},
	{
		"request-headers", "a responder forges the name of another, or gives orders to the server",
		[]Edit{{"services/membership/internal/rooms/gateway/ask_headers.go", "if !isRelayedHeader(name) {", "if false {"}},
		liveTest("reserved_headers", "reserved headers arrive"),
	},
	{
		"request-rate", "one member keeps the gateway and all responders busy",
		[]Edit{{askFile, "if !g.live.requestLimit.allow(t.requester, m.Size(), now) {", "if false {"}},
		[]Test{{Dir: "services/membership/internal/rooms/gateway", Name: "TestLiveRequestsAreRateLimited"}},
	},
	{
		"response-one-each", "one host buries the responses of the others under its own",
		[]Edit{{askFile, "if t.oneEach && !l.answered.add(origin, t.id) {", "if false {"}},
		[]Test{{Dir: "services/membership/internal/rooms/gateway", Name: "TestResponderCannotCrowdOutOthers"}},
	},
	{
		"presence-owners", "every member sees when the others are connected",
		[]Edit{{
			"services/membership/internal/api/may.go", `forbidUnless(t.callerRole == bus.Owner, "only an owner of the room may see who is connected")`, "nil",
		}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMay"}},
	},
	{
		"absence-observed", "an outage makes every host absent, so that its handle can be taken",
		[]Edit{{"services/membership/internal/rooms/presence/survey.go", `next.continuityID != "" && next.continuityID == previous.continuityID &&`, ""}},
		[]Test{{Dir: "services/membership/internal/rooms/presence", Name: "TestAbsenceCountsOnlyObservedTime"}},
	},
	{
		"ticket-expiry", "a reply subject works for as long as the gateway runs",
		[]Edit{{"services/membership/internal/rooms/gateway/ask_ticket.go", "return t, now.Before(t.expires)", "return t, true"}},
		[]Test{{Dir: "services/membership/internal/rooms/gateway", Name: "TestTicketsCannotBeForgedOrKept"}},
	},
	{
		"response-subject", "the SDK sends the response to a request of one room into another",
		[]Edit{{"bus/wire/protocol/subject_request.go", "if !inRoom || ", "if false && !inRoom || "}},
		[]Test{{Dir: "bus/wire/protocol", Name: "FuzzResponseSubject"}},
	},
}
