package controls

// settings guard changes of the identity provider, access files, and empty values.
var settings = []Control{
	{
		"init-other-cluster", "cluster init overwrites a node of another cluster",
		[]Edit{{"cli/unibusctl/internal/ops/install/cluster.go", "if owners[i] == anotherCluster || hasUnknownData {", "if hasUnknownData {"}},
		[]Test{{Dir: "cli/unibusctl/internal/ops/install", Name: "TestOnlyEmptyAndOwnMachinesAreInstalled", WantMessage: "would be overwritten"}},
	},
	{
		"sso-provider-change", "a new issuer lets a revoked person sign in under a new name, and nobody is warned",
		[]Edit{{"internal/control/change/sso.go", "access.MayChangeProvider(state, settings); err != nil {", "access.MayChangeProvider(state, settings); false {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestSetSSOWithAnotherIssuer"}},
	},
	{
		"sso-previous-left-over", "a forgotten line hands people's accounts to the subjects of another provider",
		[]Edit{{"internal/control/access/sso_providers.go", "if earlier.Same && slices.Contains(proposed.Previous, earlier) {", "if false {"}},
		[]Test{{Dir: "internal/control/access", Name: "TestPreviousProviderCannotBeForgottenOrInherited"}},
	},
	{
		"sso-returning-user", "a revoked person of an earlier provider registers with the same subject or name",
		[]Edit{{"internal/control/access/sso.go", "checkNewUser(s, sso.SSOSettings, token); err != nil {", "checkNewUser(s, sso.SSOSettings, token); false {"}},
		[]Test{{Dir: "internal/control/access", Name: "TestRestrictedUserCannotRegisterAtNewIssuer"}},
	},
	{
		"sso-last-group", "whoever leaves their last group keeps all rooms",
		[]Edit{{"internal/control/access/sso_providers.go", "return grouplessStreak < maxUsersWithoutClaim(activeUsers)", "return grouplessStreak < 0*activeUsers"}},
		[]Test{{Dir: "internal/control/access", Name: "TestTokenWithoutClaim"}},
	},
	{
		"sso-missing-claim", "a misconfigured provider empties all rooms",
		[]Edit{{"internal/control/access/sso.go", "!missingClaimMeansNoGroups(s, sso.SSOSettings, u.Key)", "false"}},
		[]Test{{Dir: "internal/control/access", Name: "TestTokenWithoutClaim"}},
	},
	{
		"sso-missing-claim-order", "tokens without the claim that arrive together empty all rooms",
		[]Edit{{"internal/control/change/sso.go", "if token.Groups != nil {", "if true {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestTokenWithoutClaimWritesTheUserFirst"}},
	},
	{
		"empty-file", "a failed export passes apply --check",
		[]Edit{{"cli/unibusctl/internal/access/accessfile/file.go", "case f.SSO == nil && len(", "case false && len("}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestEmptyFilesAndValuesAreRefused"}},
	},
	{
		"empty-value", "an unset variable in an access file gives access without an end",
		[]Edit{{"cli/unibusctl/internal/access/accessfile/file.go", `isBlank := value.Kind == yaml.ScalarNode &&`, `isBlank := false &&`}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestEmptyFilesAndValuesAreRefused"}},
	},
	{
		"empty-flag", "an unset variable in a script selects every token",
		[]Edit{{"cli/unibusctl/internal/term/empty_values.go", `strings.TrimSpace(value) == "" &&`, `value == "never given" &&`}},
		[]Test{{Dir: "cli/unibusctl", Name: "TestScripts"}},
	},
	{
		"export-grant-to", "apply --check does not notice that a room lets the members of another one in",
		[]Edit{{"cli/unibusctl/internal/access/accessplan/plan.go", "p.planGrantTo()", ""}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestExportNoticesNewGrantTo"}},
	},
	{
		"plan-group-role", "a plan calls a former admin a member, although a group makes them an auditor",
		[]Edit{{"internal/control/access/user_access.go", "s.UserInfo(UserRevision{u, revision})", "UserInfoOf(UserRevision{u, revision}, s.Now)"}},
		[]Test{{Dir: "cli/unibusctl/internal/access/accessplan", Name: "TestPlanOfAFormerAdminInAGroupOfAuditors"}},
	},
}
