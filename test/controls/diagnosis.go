package controls

const streamAuditDir = "services/membership/internal/accounts/streamaudit"

// diagnosisControls has the controls for probes, and for the record of who removes a stream.
var diagnosisControls = []Control{
	{
		"probe-needs-proof", "a client that calls itself a probe is refused without a trace",
		[]Edit{{"internal/health/probe/name.go", "err == nil && key.Verify([]byte(signingDomain+timestamp), signature) == nil", "err == nil && key != nil && signature != nil"}},
		[]Test{{Dir: "internal/health/probe", Name: "TestOnlyTrustedKeysMarkProbes"}},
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
	{
		"edit-is-remembered", "an edit that is undone at once hides the second change",
		[]Edit{{streamAuditDir + "/known.go", "\t\tk.streams[key] = knownStream{wanted, now}\n\t}\n\tk.doubtful", "\t}\n\tk.doubtful"}},
		[]Test{{Dir: streamAuditDir, Name: "TestOnlyRealEditsAreAudited", WantMessage: "1 to unlimited"}},
	},
	{
		"grant-has-own-entry", "a member's grants beyond their quota are only counted",
		[]Edit{{"internal/control/audit/writer.go", "if isEssential(e) {", "if false {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestGrantIsRecordedOrRejected", WantMessage: "grant 0 has"}},
	},
	{
		"restored-log-is-verified", "a backup and a restore hide that somebody has changed the audit log",
		[]Edit{{"internal/control/audit/verify.go", "v.checkRestored(seq, b.N, data)", ""}},
		[]Test{{Dir: "internal/control/audit", Name: "TestRestoreKeepsEvidenceOfTampering", WantMessage: "no finding says"}},
	},
	{
		"restored-log-fits", "a restore pushes newer entries out of the audit log",
		[]Edit{{"internal/control/audit/restore.go", "if excessBytes > 0 {", "if false {"}},
		[]Test{{Dir: "internal/control/audit", Name: "TestRestoreStaysWithinFreeSpace", WantMessage: "Omitted:0"}},
	},
}
