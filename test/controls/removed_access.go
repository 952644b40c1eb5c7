package controls

// removedAccessControls guard against a restore that brings back access which was removed after the backup.
var removedAccessControls = []Control{
	{
		"restore-statement", "a restore brings back old records without evidence or the operator's statement",
		[]Edit{{"cli/unibusctl/internal/data/backup/evidence.go", "if r.update.Current || o.IsGiven ||", "if true || o.IsGiven ||"}},
		[]Test{{Dir: "test/backup", Name: "TestRestoreKeepsAccessRemoved", WantMessage: "exit 0, want 1"}},
	},
	{
		"restore-node-state", "a restore ignores the nodes' newer records",
		[]Edit{{"internal/control/rescue/evidence.go", "hasChanged = records.overwriteWith(state) || hasChanged", ""}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestEvidence", WantMessage: "two nodes: bob"}},
	},
	{
		"restore-one-node", "a node that was away vouches for outdated records",
		[]Edit{{"internal/control/rescue/evidence.go", "newest.Created) > stream.Replicas/2", "newest.Created) > 0"}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestEvidence", WantMessage: "one node: bob"}},
	},
	{
		"restore-audit-log", "a restore ignores a revocation in the audit log",
		[]Edit{{"internal/control/rescue/evidence_log.go", `if (isCurrent && entry.Result == "failed") ||`, `if entry.Result != "" ||`}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestEvidence", WantMessage: "a logged revocation: bob"}},
	},
	{
		"node-state-lease", "the records of a cluster that was rolled back replace a node's newer state backup",
		[]Edit{{"services/membership/internal/watch/statekeeper/keeper.go", "|| !isCurrent ||", "|| (!isCurrent && false) ||"}},
		[]Test{{Dir: "services/membership/internal/watch/statekeeper", Name: "TestKeptFiles", WantMessage: "want 2"}},
	},
	{
		"state-ignored", "a second restore brings back the intruder from a state backup that the first has ignored",
		[]Edit{{"cli/unibusctl/internal/data/backup/evidence.go", " || slices.Contains(marked, s.Name())", ""}},
		[]Test{{Dir: "test/backup", Name: "TestIgnoredStateBackupStaysIgnored", WantMessage: "--revive-tokens all: exit 1"}},
	},
	{
		"rollback-metrics-secret", "a rollback makes a replaced metrics secret valid again",
		[]Edit{{ctlDir + "/internal/ops/remote/node.sh", "^kept .*/tls/metrics-access", "^never .*/tls/metrics-access"}},
		[]Test{{Dir: ctlDir + "/internal/ops/deploy", Name: "TestRollbackKeepsTheMetricsSecrets", WantMessage: "accepts the leaked secret"}},
	},
}
