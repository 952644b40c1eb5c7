package controls

// secretControls has the controls of token rotation, and of the secrets that departed users know.
var secretControls = []Control{
	{
		"known-secrets-exit", "a revocation succeeds although the person knows working secrets",
		[]Edit{{"cli/unibusctl/internal/cmd/accesscmd/user_revoke.go", `o.secrets == "" && record.CountSecrets(undecided) > 0`, "false && record.CountSecrets(undecided) > 0"}},
		[]Test{{Dir: "test/grants", Name: "TestKnownSecretsAndRotation", WantMessage: "want exit code 4"}},
	},
	{
		"shared-preset-level", "the preset consume-shared is stored while older nodes may run",
		[]Edit{{"internal/control/record/ownership.go", " || r.HasSharedConsumerPreset()", ""}},
		[]Test{{Dir: "internal/control/change", Name: "TestSharedConsumerPresetWaitsForLevel13", WantMessage: "at level 12"}},
	},
	{
		"release-by-username", "an admin releases a home user without checking their key",
		[]Edit{{"cli/unibusctl/internal/cmd/accesscmd/account_owners.go", "case o.patch.NoHome && isUsername:", "case false && isUsername:"}},
		[]Test{{Dir: "cli/unibusctl/internal/cmd/accesscmd", Name: "TestReleaseNeedsThePublicKey", WantMessage: "by username"}},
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
