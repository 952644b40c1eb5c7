package controls

const rolloutDir = ctlDir + "/internal/ops/rollout"

// rolloutControls has the controls for the steps that every rollout takes around a reload or restart.
var rolloutControls = []Control{
	{
		"rollout-config-check", "a rollout loads a configuration with a critical finding",
		[]Edit{{ctlDir + "/internal/ops/gate/server_conf.go", "conf.Check(ctx, g.Console, g.Cluster)", "nil"}},
		[]Test{{Dir: accountsDir, Name: "TestRolloutChecksBeforeItReloads", WantMessage: "n1 was reloaded with a critical finding"}},
	},
	{
		"rollout-waits", "a rollout loads an edited file while another node is down",
		[]Edit{{rolloutDir + "/step.go", "if err := r.waitForOthers(ctx, load); err != nil {", "if err := ctx.Err(); err != nil {"}},
		[]Test{{Dir: accountsDir, Name: "TestRolloutChecksBeforeItReloads", WantMessage: "n1 was reloaded while n3 was not ready"}},
	},
	{
		"rollout-rollback", "a server stays stopped after a bad nats.conf",
		[]Edit{{rolloutDir + "/nats_conf.go", "if err := r.restoreAndLoad(ctx, load); err != nil {", "if err := ctx.Err(); err != nil {"}},
		[]Test{{Dir: "test/rollouts", Name: "TestLocalRolloutPaths", WantMessage: "without a server"}},
	},
}
