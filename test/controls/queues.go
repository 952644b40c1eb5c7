package controls

const queuesDir = "services/membership/internal/rooms/queues"

// queueControls has the protections of work queues against lost, repeated and forged dead letters, and those of restored
// consumers.
var queueControls = []Control{
	{
		"queue-feeds-itself", "a queue gets its own dead letters as jobs",
		[]Edit{{queuesDir + "/config.go", "return wildcard.Overlaps(f, deadLetters) })", "return false && wildcard.Overlaps(f, deadLetters) })"}},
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
		"cleanup-of-one-queue", "a job room removes a job that another queue has not finished",
		[]Edit{{queuesDir + "/cleanup.go", "if !q.finished.has(seq) {", "if !q.finished.has(seq) && !isSelected {"}},
		[]Test{{Dir: "test/queues", Name: "TestJobRooms/finished_in_every_queue", WantMessage: "although a queue has finished none"}},
	},
	{
		"cleanup-of-untaken", "a job room removes a job whose queue does not exist yet",
		[]Edit{{queuesDir + "/cleanup.go", "return isSelected || isNotice", "return isSelected || isNotice || true"}},
		[]Test{{Dir: queuesDir, Name: "TestIsRemovable"}},
	},
	{
		"ack-in-advance", "a writer has later jobs removed, even after losing the room",
		[]Edit{{queuesDir + "/progress.go", "reported.within(1, info.Delivered.Stream)", "reported"}},
		[]Test{{Dir: queuesDir, Name: "TestOnlyAcksOfDeliveredJobsCount"}},
	},
	{
		"cleanup-before-dead-letter", "a job room removes a failed job that has no dead letter yet",
		[]Edit{{queuesDir + "/progress.go", "info.NumRedelivered == 0 && ", "info != nil && "}},
		[]Test{{Dir: queuesDir, Name: "TestUnreportedJobsSettle"}},
	},
	{
		"late-termination", "a job that has succeeded gets a dead letter",
		[]Edit{{queuesDir + "/dead_letters.go", "if s.progress.isReportedFinished(t.queueID, info, t.seq) {", "if false {"}},
		[]Test{{Dir: "test/queues", Name: "TestQueueRepair/late_termination", WantMessage: "a finished job has got a dead letter"}},
	},
	{
		"retry-of-revoked", "the job of a revoked sender runs again, and nobody has confirmed that",
		[]Edit{{queuesDir + "/retries.go", "case sender.Status == bus.Revoked:", "case false:"}},
		[]Test{{Dir: queuesDir, Name: "TestJudgeRetry"}},
	},
	{
		"forged-retry", "a writer makes a worker take their job for that of another sender",
		[]Edit{{"bus/client/queue_job.go", "m.Sender != bus.SystemKey() || ", ""}},
		[]Test{{Dir: "bus/client", Name: "TestUnwrapRetry"}},
	},
	{
		"missed-advisory", "a job that fails while the services are down gets no dead letter",
		[]Edit{{queuesDir + "/service.go", "s.searchMissed(ctx, api, q)", ""}},
		[]Test{{Dir: "test/queues", Name: "TestQueueMissedAdvisory", WantMessage: "the dead letters are []"}},
	},
	{
		"restored-consumer", "a restore gives a former member a push consumer, which delivers the room's messages",
		[]Edit{{"cli/unibusctl/internal/data/backup/restore_cursors.go", "user.Status != bus.Revoked && m.Status == bus.Present", `m.Status != ""`}},
		[]Test{{Dir: "test/queues", Name: "TestQueueBackup", WantMessage: "the consumer of a former member is restored"}},
	},
}
