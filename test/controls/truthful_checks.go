package controls

// truthfulCheckControls has the controls for the checks of a node's callout keys, and of its configuration before a restart.
var truthfulCheckControls = []Control{
	{
		"wrong-keys-unreported", "the auth service doesn't report a server with other callout keys",
		[]Edit{{calloutDir + "/wrong_keys.go", "if errors.Is(err, errWrongKeys) {", "if false && errors.Is(err, errWrongKeys) {"}},
		[]Test{{Dir: calloutDir, Name: "TestWrongKeysAreReported", WantMessage: "another issuer: reported is false"}},
	},
	{
		"keys-blamed-for-overload", "every test login that times out takes the node out of service",
		[]Edit{{"services/membership/internal/node/health/callout_keys.go", "if c.cfg.Now().Sub(c.wrongKeys.at) < maxWrongKeysAge {", "if true {"}},
		[]Test{{Dir: "services/membership/internal/node/health", Name: "TestCalloutKeysNeedTwoObservations", WantMessage: "under overload"}},
	},
	{
		"repair-restart-into-rejected-config", "a repair stops a server that can't start again",
		[]Edit{{nodeRepair + "/restart.go", "if !m.storeReport.IsConfigRejected ||", "if true ||"}},
		[]Test{{Dir: nodeRepair, Name: "TestRepairRestartWaitsForAValidConfiguration", WantMessage: "1 restarts remain"}},
	},
}
