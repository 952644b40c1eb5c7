package controls

// recoveryControls guard the recovery file, and the keys of operators.
var recoveryControls = []Control{
	{
		"recovery-names", "a recovery file writes outside of its directories",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/file.go", `== secretsDir && isKeyName(name):`, `== secretsDir:`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestFileNamesStayInTheirDirectories"}},
	},
	{
		"recovery-outdated", "an old recovery file brings back a replaced key",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/nodes.go", `if 2*agreeing > len(byNode) {`, `if agreeing > 0 {`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestOutdatedFileIsRefused"}},
	},
	{
		"recovery-signer", "whoever can write to the other site chooses the admins of the restored cluster",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/backups.go", `if !slices.Contains(t.Signers, c.Signer) {`, `if false {`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestChoiceOfBackups"}},
	},
	{
		"recovery-newest", "a damaged state backup is passed over, with its revokes",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/access.go", `case isFromOldKey || !s.mayBeNewer(b):`, `case isFromOldKey || true:`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestChoiceOfBackups"}},
	},
	{
		"recovery-future", "a backup that is dated in the future outranks a later revocation",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/access.go", `return bIncludesBest, nil`, `return bIsDatedLater, nil`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestRevocationsSurviveTheChoice"}},
	},
	{
		"rehearsal-uploads", "a rehearsal uploads its backups to production's destination",
		[]Edit{{"cli/unibusctl/internal/ops/rebuild/backups.go", `case r.IsRehearsal():`, `case false:`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/rebuild", Name: "TestRehearsalUploadsNothing", WantMessage: "--old-cluster running"}},
	},
	{
		"recovery-handle", "a mistyped handle revokes the key of a colleague",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/admin.go", `case !mayReplace:`, `case false:`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestDecideAdmin"}},
	},
	{
		"replaced-keys", "--force destroys the only copy of a key",
		[]Edit{{"cli/unibusctl/internal/ops/recovery/preserve.go", `if after.contains(before[name]) {`, `if true {`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/recovery", Name: "TestPreserveKeepsWhatAChangeDestroys"}},
	},
	{
		"adopted-leaves", "a node plants a foreign certificate in the operator's directory",
		[]Edit{{"cli/unibusctl/internal/ops/pki/adopt.go", `subjectMatches && isSignedByAny(pair.Cert, trusted)`, `subjectMatches`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/pki", Name: "TestAdoptLeaves"}},
	},
	{
		"unseen-node", "a renewal from older files takes a colleague's new node out of all certificates",
		[]Edit{{"cli/unibusctl/internal/ops/applied/record.go", `return c.Item.Kind() != Node && c.Item != Setting.Item("API_AUTHORITIES")`, `return true`}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/applied", Name: "TestUndoneNames", WantMessage: "an unseen node"}},
	},
}
