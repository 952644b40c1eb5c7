package controls

// secretControls has the controls of token rotation, and of the secrets that departed users know.
var secretControls = []Control{
	{
		"known-secrets-exit", "a revocation succeeds although the person knows working secrets",
		[]Edit{{"cli/unibusctl/internal/cmd/accesscmd/user_revoke.go", `o.secrets == "" && record.CountSecrets(undecided) > 0`, "false && record.CountSecrets(undecided) > 0"}},
		[]Test{{Dir: "test/grants", Name: "TestKnownSecretsAndRotation", WantMessage: "want exit code 4"}},
	},
	{
		"kept-secrets-lapse", "secrets that were kept during a suspension count as kept after a later expiry",
		[]Edit{{"internal/control/change/known_secrets.go", "(since != nil && u.SecretsKeptAt.Before(*since))", "(since != nil && false)"}},
		[]Test{{Dir: "internal/control/change", Name: "TestSecretsAreReportedUntilKept", WantMessage: "after a later expiry"}},
	},
	{
		"one-successor", "a repeated rotation creates a second successor",
		[]Edit{{"internal/control/change/token_rotation.go", `state.Now); existing != "" {`, "state.Now); false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestRotationHasOneSuccessor", WantMessage: "a second successor"}},
	},
}
