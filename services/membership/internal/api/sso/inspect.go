package sso

import (
	"context"
	"encoding/json"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"unibus.internal/bus"
)

// Inspection is what a node reads from an ID token in a sign-in.
type Inspection struct {
	Rejected string     `json:"rejected,omitempty" doc:"Why the node would reject the ID token, or couldn't verify it."`
	Claims   string     `json:"claims,omitempty" doc:"The claims of the verified ID token, as a JSON string."`
	Userinfo string     `json:"userinfo,omitempty" doc:"The response from the provider's userinfo endpoint, as a JSON string. Only present if the node called it."`
	Handle   bus.Handle `json:"handle,omitempty" doc:"The username that a new user would get."`
	Groups   []string   `json:"groups"`

	HasGroups        bool `json:"has_groups" doc:"True if the groups claim was found, even if it is empty."`
	GroupsUnreadable bool `json:"groups_unreadable" doc:"True if the groups claim has an unsupported format, or only points to another source for the groups."`
	Unreachable      bool `json:"unreachable" doc:"True if the node couldn't get a usable response from the identity provider."`
}

// Inspect is a dry run of a sign-in. It verifies an ID token under settings that need not be stored, and reports what
// it read. nonce is empty for a refreshed token. Inspect shares no cache with real sign-ins, so it cannot affect them.
func Inspect(ctx context.Context, settings bus.SSOSettings, now func() time.Time, in bus.SignIn, nonce string) Inspection {
	out := Inspection{Groups: []string{}}
	// First check the issuer and audience offline, so that a token that isn't even meant for these settings causes no
	// request.
	offlineConfig := &oidc.Config{
		ClientID: settings.Client, SupportedSigningAlgs: allowedAlgorithms, InsecureSkipSignatureCheck: true, SkipExpiryCheck: true,
	}
	if _, err := oidc.NewVerifier(settings.Issuer, nil, offlineConfig).Verify(ctx, in.IDToken); err != nil {
		out.Rejected = err.Error()
		return out
	}

	// The Verifier needs no signer here, because no challenge is involved.
	contents, err := New(nil, now).readToken(ctx, settings, 0 /* revision */, in, nonce)
	out.Claims = formatClaims(contents.claims)
	out.Userinfo = formatClaims(contents.userinfo)
	if err != nil {
		out.Rejected = err.Error()
		out.Unreachable = bus.CodeOf(err) == bus.Unavailable
		return out
	}

	out.Handle = bus.HandleFrom(contents.Name)
	out.Groups = append(out.Groups, contents.Groups...)
	out.HasGroups = contents.Groups != nil
	out.GroupsUnreadable = contents.GroupsUnreadable
	return out
}

func formatClaims(claims claimSet) string {
	if claims == nil {
		return ""
	}
	text, _ := json.Marshal(claims) // they were parsed from JSON
	return string(text)
}
