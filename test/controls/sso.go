package controls

// singleSignOn guards what nodes and clients accept from an identity provider.
var singleSignOn = []Control{
	{
		"sso-userinfo-subject", "somebody signs in with the groups of another person's access token",
		[]Edit{{"services/membership/internal/api/sso/userinfo.go", "case info.Subject != token.Subject:", "case false:"}},
		[]Test{{Dir: "services/membership/internal/api/sso", Name: "TestUserinfo"}},
	},
	{
		"sso-userinfo-hash", "a leaver keeps their groups with an earlier access token",
		[]Edit{{"services/membership/internal/api/sso/userinfo.go", "token.VerifyAccessToken(accessToken) != nil", "false"}},
		[]Test{{Dir: "services/membership/internal/api/sso", Name: "TestUserinfo"}},
	},
	{
		"sso-access-token-stays", "nodes get access tokens that they do not need",
		[]Edit{{"bus/client/sso_refresh.go", "if config.Userinfo && ", "if "}},
		[]Test{{Dir: "bus/client", Name: "TestAccessTokenIsSentOnlyForUserinfo"}},
	},
}
