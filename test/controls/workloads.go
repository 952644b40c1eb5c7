package controls

const (
	workloadDir    = "internal/control/workload"
	issuerKeysDir  = "services/membership/internal/accounts/issuerkeys"
	workloadDecide = workloadDir + "/decide.go"
	workloadChange = "internal/control/change/workloads.go"
)

var (
	decidesTokens    = []Test{{Dir: workloadDir, Name: "TestDecide"}}
	explainsTokens   = []Test{{Dir: workloadDir, Name: "TestExplain"}}
	modelsWorkloads  = []Test{{Dir: "internal/control/change", Name: "TestWorkloadModel"}}
	identifiesTokens = []Test{{Dir: calloutDir, Name: "TestIdentifyWorkload"}}
	refusesOldTokens = []Test{{Dir: "internal/control/change", Name: "TestTokenFromBeforeStaysRefused"}}
	keepsLogins      = []Test{{Dir: "internal/control/change", Name: "TestIssuerKeepsItsLogins"}}
	fetchesKeys      = []Test{{Dir: issuerKeysDir, Name: "TestFetchKeys"}}
)

// workloadControls has the controls for issuers and workload logins.
var workloadControls = []Control{
	{
		"workload-one-audience", "another service that gets a token with two audiences logs in with it",
		[]Edit{{workloadDecide, "if len(t.audiences) != 1 {", "if len(t.audiences) == 0 {"}},
		decidesTokens,
	},
	{
		"workload-issuer", "a token of another issuer with the same keys logs in",
		[]Edit{{workloadDecide, "if t.issuer != issuer.URL {", "if false {"}},
		decidesTokens,
	},
	{
		"workload-signature", "an altered or unsigned token logs in",
		[]Edit{{workloadDecide, "_, err = t.signed.Verify(publicKey)", "_ = publicKey"}},
		decidesTokens,
	},
	{
		"workload-algorithm", "a key signs with an algorithm that its issuer has not meant it for",
		[]Edit{{workloadDecide, `if key.Algorithm != "" && key.Algorithm != header.Algorithm {`, "if false {"}},
		decidesTokens,
	},
	{
		"workload-claims", "a token of another branch logs in",
		[]Edit{{workloadDecide, "if len(differences) > 0 || !v.IsFromOwner {", "if !v.IsFromOwner {"}},
		decidesTokens,
	},
	{
		"workload-owner", "a stranger's token counts as the machine's own, and fills the audit log",
		[]Edit{{workloadDecide, "hasOwner && t.claim(owner.Name) == owner.Value", `hasOwner && owner.Value != ""`}},
		decidesTokens,
	},
	{
		"workload-only-key", "a token that names no key logs in without a valid signature",
		[]Edit{{workloadDecide, "key = issuer.Keys[0]", "return issuer.Keys[0], nil"}},
		explainsTokens,
	},
	{
		"workload-lists", "one entry of any list satisfies a rule",
		[]Edit{{workloadDir + "/token.go", "!isList || name != contextsClaim", "!isList"}},
		explainsTokens,
	},
	{
		"workload-platform-subject", "a rule for GitHub rests on a name, as one for Forgejo may",
		[]Edit{{"bus/workload_platforms.go", "p.subjectPolicy != subjectRejected &&", ""}},
		[]Test{{Dir: "bus", Name: "TestRuleNamesItsOwner"}},
	},
	{
		"workload-expiry", "an expired token logs in",
		[]Edit{{workloadDecide, "case !now.Before(t.expiresAt):", "case false:"}},
		decidesTokens,
	},
	{
		"workload-lifetime", "a stolen token works for years",
		[]Edit{{workloadDecide, "case lifetime > record.MaxWorkloadTokenLifetime:", "case lifetime < 0:"}},
		decidesTokens,
	},
	{
		"workload-future", "a token that is dated ahead outlasts a revoke",
		[]Edit{{workloadDecide, "case t.issuedAt.After(latestValidStart) || t.notBefore.After(latestValidStart):", "case t.notBefore.After(latestValidStart):"}},
		decidesTokens,
	},
	{
		"workload-size", "a token of any size is parsed",
		[]Edit{{workloadDir + "/token.go", "if len(text) > record.MaxWorkloadTokenSize {", "if false {"}},
		decidesTokens,
	},
	{
		"workload-instance", "a claim writes tags into a credential",
		[]Edit{{workloadDir + "/token.go", "return '?'", "return r"}},
		[]Test{{Dir: workloadDir, Name: "TestPlatforms"}},
	},
	{
		"workload-live-rule", "tokens for a revoked login cause fetches, and their clients try for ever",
		[]Edit{{workloadDecide, `err != nil && disabledReason != "" &&`, `false && disabledReason != "" &&`}},
		explainsTokens,
	},
	{
		"workload-unknown-key", "a new signing key ends the programs that reconnect before it is fetched",
		[]Edit{{workloadDecide, "return reason == UnknownKey || ", "return "}},
		explainsTokens,
	},
	{
		"workload-audit", "anybody fills the audit log under a machine's name",
		[]Edit{{calloutDir + "/workload.go", "if verdict.IsFromOwner {", "if true {"}},
		identifiesTokens,
	},
	{
		"workload-key-requests", "each token with an unknown key becomes a message to every node",
		[]Edit{{calloutDir + "/workload.go", "if s.keyRequests.isDue(issuer, s.cfg.Now()) {", "if true {"}},
		identifiesTokens,
	},
	{
		"workload-fetch-bound", "anybody makes the nodes flood an issuer",
		[]Edit{{issuerKeysDir + "/schedule.go", "case age < minFetchInterval:", "case false:"}},
		[]Test{{Dir: issuerKeysDir, Name: "TestFetchesAreBounded"}},
	},
	{
		"workload-replaced-key", "a new key with a known ID is never fetched, and its clients give up",
		[]Edit{{workloadDecide, `v.fail(UnknownKey, "%v", err)`, `v.fail(Signature, "%v", err)`}},
		explainsTokens,
	},
	{
		"workload-withdrawn-key", "a connection that logged in with a leaked key stays open",
		[]Edit{{"internal/control/access/workload_signers.go", "return !isKeyOnItsWay && ", "return false && !isKeyOnItsWay && "}},
		[]Test{{Dir: "internal/control/change", Name: "TestSessionEndsWithItsKey"}},
	},
	{
		"workload-slow-fetch", "a slow download brings back a withdrawn key",
		[]Edit{{"internal/control/change/issuer_keys.go", "fetched.Revision && !isAlready", "fetched.Revision && false"}},
		[]Test{{Dir: "internal/control/change", Name: "TestSlowFetchRevivesNoKey"}},
	},
	{
		"workload-key-during-login", "a login is approved after the withdrawal of its key was confirmed",
		[]Edit{{calloutDir + "/callout.go", "if out.allow && s.hasLostSigner(", "if false && s.hasLostSigner("}},
		[]Test{{Dir: calloutDir, Name: "TestKeyWithdrawnDuringLogin"}},
	},
	{
		"sso-withdrawn-key", "a key that the identity provider has withdrawn signs people in for an hour",
		[]Edit{{"services/membership/internal/api/sso/provider.go", ".Abs() >= keyCacheTTL {", ".Abs() >= providerCacheTTL {"}},
		[]Test{{Dir: "services/membership/internal/api/sso", Name: "TestReplacedKey"}},
	},
	{
		"workload-fetch-tls", "somebody on the network chooses an issuer's keys",
		[]Edit{{issuerKeysDir + "/fetch.go", "case !allowsEndpoint(issuer, config.Keys):", "case false:"}},
		fetchesKeys,
	},
	{
		"workload-fetch-redirect", "a redirect takes the fetch of keys out of TLS",
		[]Edit{{issuerKeysDir + "/fetch.go", " || !allowsEndpoint(issuer, next.URL.String())", ""}},
		fetchesKeys,
	},
	{
		"workload-public-rule", "a rule admits whoever takes the name of a deleted repository",
		[]Edit{{workloadChange, "rule.CheckFor(issuer.URL); err != nil {", "rule.CheckFor(issuer.URL); false {"}},
		keepsLogins,
	},
	{
		"workload-old-token", "a token from before a revoke or a suspension works again",
		[]Edit{{"internal/control/access/workloads.go", ".Before(u.OldestWorkloadToken(workload)):", ".IsZero():"}},
		modelsWorkloads,
	},
	{
		"workload-clock-ahead", "a token from just before a revoke works with a new login of that name",
		[]Edit{{workloadChange, "login.NotBefore = rejectTokensUntil(sameName, login.NotBefore)", ""}},
		refusesOldTokens,
	},
	{
		"workload-stays-ended", "a later grant revives a workload login that nobody has named",
		[]Edit{{"internal/control/change/login_tokens.go", "markEndedWorkloads(oldUser, newUser.WithLoginTokens(tokens), now)", "newUser.WithLoginTokens(tokens)"}},
		modelsWorkloads,
	},
	{
		"workload-rotation-copy", "the copy in an unfinished rotation outlives a revoke",
		[]Edit{{"internal/control/access/workloads.go", "return s.handleRank(u) >= 2", "return s.handleRank(u) >= 1"}},
		[]Test{{Dir: "internal/control/change", Name: "TestUnfinishedRotationKeepsNoWorkloadLogin"}},
	},
	{
		"workload-issuer-in-use", "a new issuer inherits the logins of a removed one",
		[]Edit{{"internal/control/change/issuers.go", "if len(names) == 0 {", "if true {"}},
		keepsLogins,
	},
	{
		"workload-delegation", "an admin with an expiry pastes keys with which they log in afterwards",
		[]Edit{{"internal/control/change/issuers.go", "access.MayDelegate(state, changedBy, access.Delegation{}); err != nil {", "error(nil); err != nil {"}},
		[]Test{{Dir: "internal/control/change", Name: "TestTemporaryAdminSetsNoIssuer"}},
	},
	{
		"workload-restore", "a restore revives a workload login that was revoked after the backup",
		[]Edit{{"internal/control/rescue/tokens.go", "r = endWorkloads(r)", ""}},
		[]Test{{Dir: "internal/control/rescue", Name: "TestRestoreEndsWorkloadLogins"}},
	},
}
