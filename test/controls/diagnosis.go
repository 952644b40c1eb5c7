package controls

const streamAuditDir = "services/membership/internal/streamaudit"

// diagnosisControls has the controls for probes, and for the record of who removes a stream.
var diagnosisControls = []Control{
	{
		"probe-needs-proof", "a client that calls itself a probe is refused without a trace",
		[]Edit{{"internal/probe/name.go", "err == nil && key.Verify([]byte(signingDomain+timestamp), signature) == nil", "err == nil && key != nil && signature != nil"}},
		[]Test{{Dir: "internal/probe", Name: "TestOnlyTrustedKeysMarkProbes"}},
	},
	{
		"remover-is-the-servers", "a program deletes a stream in another user's name",
		[]Edit{{
			streamAuditDir + "/request.go", "line := header[bytes.LastIndexByte(header, '\\n')+1:]",
			"line, _, _ := bytes.Cut(header[max(0, bytes.Index(header, []byte(callerHeader))):], []byte(\"\\n\"))",
		}},
		[]Test{{Dir: streamAuditDir, Name: "TestCallerCannotBeForged"}},
	},
	{
		"removals-have-budget", "requests for ever new streams push everything else out of the audit log",
		[]Edit{{streamAuditDir + "/fold.go", " && rg.nameLimiters[key].AllowN(now, 1)", ""}},
		[]Test{{Dir: streamAuditDir, Name: "TestFloodIsFolded"}},
	},
	{
		"removal-is-written-once", "each node records the same delete",
		[]Edit{{streamAuditDir + "/fold.go", "case rg.claimedByPeerUntil[g.id].After(g.firstAt):", "case false:"}},
		[]Test{{Dir: streamAuditDir, Name: "TestRequestIsWrittenOnce"}},
	},
}
