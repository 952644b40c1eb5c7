package controls

const (
	streamCopyDir = "cli/unibusctl/internal/data/migrate/streamcopy"
	streamIODir   = "cli/unibusctl/internal/data/streamio"
)

// streamCopyControls guard the copy of streams from a plain NATS cluster.
var streamCopyControls = []Control{
	{
		"copy-own-data", "a final run deletes a stream that a program has written to in unibus",
		[]Edit{{streamCopyDir + "/plan.go", "return describeActivity(p.record.Copy, p.unibus)", `return ""`}},
		[]Test{{Dir: streamCopyDir, Name: "TestDecide"}},
	},
	{
		"copy-skip", "a final run keeps a rehearsal's copy whose consumer has moved on since",
		[]Edit{{streamCopyDir + "/stream.go", " && maps.Equal(f.Consumers, other.Consumers)", ""}},
		[]Test{{Dir: streamCopyDir, Name: "TestDecide"}},
	},
	{
		"copy-checksum", "a damaged message of the old cluster gets a valid checksum in unibus",
		[]Edit{{streamCopyDir + "/blocks.go", "if !bytes.Equal(checksum.Sum(nil), body[checksumStart:]) {", "if false {"}},
		[]Test{{Dir: streamCopyDir, Name: "TestReadBlocks"}},
	},
	{
		"copy-source-position", "a moved stream gets the messages of its source again that it has removed",
		[]Edit{{streamIODir + "/sources.go", "p.Reached = end\n", "\n"}},
		[]Test{{Dir: streamIODir, Name: "TestSourceGoesOnWhereItWas"}},
	},
	{
		"copy-abandoned-pair", "a program's stream that is electing its leader is deleted as the rest of an upload",
		[]Edit{{streamIODir + "/handover.go", `return isPair && uploader == ""`, `return (isPair || true) && uploader == ""`}},
		[]Test{{Dir: streamIODir, Name: "TestAbandonedPair"}},
	},
	{
		"copy-session", "any person gets a session of 7 days by the name of their connection",
		[]Edit{{"services/authcallout/internal/callout/open_ended.go", " && user.Role == bus.Admin", ""}},
		[]Test{{Dir: "services/authcallout/internal/callout", Name: "TestOnlyMachinesInAccountsAreOpenEnded"}},
	},
}
