package controls

const queuesDir = "services/membership/internal/queues"

// queueControls has the protections of work queues against lost, repeated and forged dead letters, and those of restored
// consumers.
var queueControls = []Control{
	{
		"queue-feeds-itself", "a queue gets its own dead letters as jobs",
		[]Edit{{queuesDir + "/config.go", "return subjectsOverlap(f, deadLetters) })", `return deadLetters == "" })`}},
		[]Test{{Dir: queuesDir, Name: "TestCheckConfig"}},
	},
	{
		"queue-one-delivery", "a failover turns a job that nobody has seen into a dead letter, or loses it",
		[]Edit{{queuesDir + "/config.go", "if maxDeliver == 1 {", "if false {"}},
		[]Test{{Dir: queuesDir, Name: "TestCheckConfig"}},
	},
	{
		"dead-letter-of-any-message", "a writer makes the nodes republish a message that is no job",
		[]Edit{{queuesDir + "/dead_letters.go", "return isJob && ", "return (isJob || true) && "}},
		[]Test{{Dir: queuesDir, Name: "TestNeedsDeadLetter"}},
	},
	{
		"dead-letter-loop", "two queues pass a failed job to each other for ever",
		[]Edit{{queuesDir + "/dead_letters.go", " && !isDeadLetter && ", " && (isDeadLetter || true) && "}},
		[]Test{{Dir: queuesDir, Name: "TestNeedsDeadLetter"}},
	},
	{
		"dead-letter-of-deleted", "a deleted message comes back as a dead letter",
		[]Edit{{queuesDir + "/dead_letters.go", " && !room.Hidden.Has(job.Seq)", ""}},
		[]Test{{Dir: queuesDir, Name: "TestNeedsDeadLetter"}},
	},
	{
		"dead-letter-headers", "the sender of a job writes headers in the name of the nodes",
		[]Edit{{queuesDir + "/dead_letters.go", `"unibus-dead-")`, `"none")`}},
		[]Test{{Dir: queuesDir, Name: "TestDeadLetterHeaders"}},
	},
	{
		"terminate-finished-job", "a writer turns finished and waiting jobs into dead letters",
		[]Edit{{queuesDir + "/dead_letters.go", "if t.seq <= finishedThrough(info) || t.seq > info.Delivered.Stream {", "if false {"}},
		[]Test{{Dir: "test/queues", Name: "TestQueues/forged_terminations", WantMessage: "a forged termination has changed"}},
	},
	{
		"termination-flood", "the writers of one room keep the workers of all others from terminating jobs",
		[]Edit{{queuesDir + "/dead_letters.go", "if s.terminating[room] == maxTerminationsPerRoom {", "if false {"}},
		[]Test{{Dir: queuesDir, Name: "TestTerminationsAreLimitedPerRoom"}},
	},
	{
		"dead-letter-once", "a job that fails again after a restore gets a second dead letter",
		[]Edit{
			{queuesDir + "/dead_letters.go", "f.seq); err != nil || stored {", "f.seq); err != nil || stored && false {"},
			{queuesDir + "/dead_letters.go", "[]byte(deadLetterTopic(queue, seq))", "[]byte(time.Now().String())"},
		},
		[]Test{{Dir: "test/queues", Name: "TestQueues/dead_letters", WantMessage: "a second dead letter"}},
	},
	{
		"missed-advisory", "a job that fails while the services are down gets no dead letter",
		[]Edit{{queuesDir + "/service.go", "s.searchMissed(ctx, api, q)", ""}},
		[]Test{{Dir: "test/queues", Name: "TestQueueMissedAdvisory", WantMessage: "the dead letters are []"}},
	},
	{
		"restored-consumer", "a restore gives a former member a push consumer, which delivers the room's messages",
		[]Edit{{"cli/unibusctl/backup/restore_cursors.go", "user.Status != bus.Revoked && m.Status == bus.Present", `m.Status != ""`}},
		[]Test{{Dir: "test/queues", Name: "TestQueueBackup", WantMessage: "the consumer of a former member is restored"}},
	},
}
