package controls

const storeCheck = "services/membership/internal/storecheck"

// damageControls keep the damage of one disk from reaching the other nodes.
var damageControls = []Control{
	{
		"set-aside", "a replica that has lost messages leads, and the healthy nodes delete them too",
		[]Edit{{storeCheck + "/store.go", "if log || n.State == StateInUse && n.Part == Messages {", "if false {"}},
		[]Test{{Dir: storeCheck, Name: "TestCheckSetsDamagedReplicasAside"}},
	},
	{
		"witnesses", "a deleted block passes for retention, and with it a revoke",
		[]Edit{{storeCheck + "/inspect.go", "if !in.describeMissing(w, m.config, log, highest).isExplained() {", "if false {"}},
		[]Test{{Dir: storeCheck, Name: "TestWatchFindsDamageThatTheServerForgets"}},
	},
	{
		"restart-in-turn", "two damaged nodes wait for each other for ever, and keep their damaged files",
		[]Edit{{"services/membership/node/damage.go", "waits := p.Node > f.node && ", "waits := "}},
		[]Test{{Dir: "services/membership/node", Name: "TestRestartForDamageWaitsForTheOthers"}},
	},
}
