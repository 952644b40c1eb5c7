package controls

// roomLossControls has the controls for the safeguards that keep forwarders, webhooks and queues from dropping messages.
var roomLossControls = []Control{
	{
		"forwarder-needs-from", "a forwarder that has lost its position skips its backlog",
		[]Edit{{"cli/unibusctl/internal/rooms/messaging/forwarder.go", "if len(oldest) > 0 && oldest[0].Seq < next {", "if len(oldest) < 0 {"}},
		[]Test{{Dir: "test/rooms", Name: "TestRooms/forwarder_keeps_its_backlog", WantMessage: "starts without a position"}},
	},
	{
		"forwarder-refresh", "the position of a stopped forwarder expires",
		[]Edit{{"internal/control/change/forwarder_refresh.go", "s.State().Now.Sub(msg.At) < minAge", "minAge > 0"}},
		[]Test{{Dir: "internal/control/change", Name: "TestStoppedForwarderKeepsItsPosition"}},
	},
	{
		"webhook-size", "a webhook stores the beginning of a large body",
		[]Edit{{"services/membership/internal/api/webhook/body.go", "return data, errHookBodyTooLarge", "return data[:maxHookBodySize], nil"}},
		[]Test{{Dir: "services/membership/internal/api/webhook", Name: "TestLargeFormKeepsItsText"}},
	},
	{
		"unconfirmed-term", "a Term that only a leader without a quorum has is reported as a success",
		[]Edit{{"bus/client/queue_claim.go", "case owned == ownershipJobUnknown && jobResult.kind == resultAck:", "case owned.isOver() && isRetry:"}},
		[]Test{{Dir: "bus/client", Name: "TestUnconfirmedResultIsNoSuccess"}},
	},
	{
		"unconfirmed-nak", "a Nak that only a leader without a quorum has is reported as a success",
		[]Edit{{"bus/client/queue_quorum.go", "if r.kind != resultNak {", "if r.kind != resultNone {"}},
		[]Test{{Dir: "bus/client", Name: "TestNakNeedsQuorum"}},
	},
	{
		"oversized-alerts", "a large group of alerts pages nobody",
		[]Edit{{"internal/hook/oversized.go", "if !payload.hasAlertList ||", "if payload.hasAlertList ||"}},
		[]Test{{Dir: "internal/hook", Name: "TestOversizedNotificationPages"}},
	},
	{
		"queue-outside-job-room", "a new queue can lose unfinished jobs to its room's retention limits",
		[]Edit{{"services/membership/internal/rooms/gateway/queue_config.go", "if room.Retention.Jobs {", "if room.Durable {"}},
		[]Test{{Dir: "services/membership/internal/rooms/gateway", Name: "TestNewQueueNeedsJobRoom"}},
	},
	{
		"queue-topic-change", "a running job gets no dead letter after its topic is removed",
		[]Edit{{"services/membership/internal/rooms/gateway/queue_config.go", "if inProgress == 0 ||", "if inProgress >= 0 ||"}},
		[]Test{{Dir: "test/queues", Name: "TestQueues/topic_changes", WantMessage: "removing the topic of a running job"}},
	},
}
