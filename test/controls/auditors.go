package controls

// auditorControls has the controls for the role auditor.
var auditorControls = []Control{
	{
		"auditor-only-reads", "an auditor may do everything",
		[]Edit{{"services/membership/internal/api/may.go", " && isAllowedForAuditors(act) {", " {"}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMayAuditor"}},
	},
	{
		"auditor-payloads", "an auditor reads the messages and dead letters of any room, also in the web UI",
		[]Edit{{"services/membership/internal/api/may.go", "roomAudit, queueSettings,", "roomAudit, queueSettings, roomMessages,"}},
		[]Test{{Dir: "services/membership/internal/api", Name: "TestMayAuditor"}},
	},
	{
		"auditor-forwarder-error", "an auditor reads the messages that a forwarder's error quotes",
		[]Edit{{"services/membership/internal/api/forwarders.go", `forwarders[i].Why = ""`, "_ = i"}},
		[]Test{{Dir: "test/api", Name: "TestAuditor/routes", WantMessage: "reveals"}},
	},
	{
		"auditor-older-client", "a client that doesn't know auditors exports a file that it cannot apply",
		[]Edit{{"services/membership/internal/api/auditors.go", "u.Role == bus.Auditor && !c.knowsAuditors", "false"}},
		[]Test{{Dir: "test/api", Name: "TestAuditor/without_the_feature", WantMessage: "a client without the feature sees"}},
	},
	{
		"auditor-delegation", "an admin with an expiry makes a permanent auditor",
		[]Edit{{"internal/control/access/delegation.go", "!oldUser.Role.Includes(newUser.Role)", "newUser.Role == bus.Admin && oldUser.Role != bus.Admin"}},
		[]Test{{Dir: "internal/control/change", Name: "TestAccessCases"}},
	},
	{
		"routine-actor", "an admin hides a change among the entries of doctor, which the audit log's screens leave out",
		[]Edit{{"cli/unibusctl/internal/selftest/selftest.go", `if e.Actor != record.DirectActor {`, `if false && e.Actor != record.DirectActor {`}},
		[]Test{{Dir: "cli/unibusctl/internal/selftest", Name: "TestIsRoutine", WantMessage: "an admin's change"}},
	},
}
