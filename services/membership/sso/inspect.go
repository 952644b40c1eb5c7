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
	Rejected string     `json:"rejected,omitempty" doc:"why the node would reject the token, or cannot verify it"`
	Claims   string     `json:"claims,omitempty" doc:"of the verified ID token, as JSON text"`
	Userinfo string     `json:"userinfo,omitempty" doc:"the response of the userinfo endpoint as JSON text, if it was asked"`
	Handle   bus.Handle `json:"handle,omitempty" doc:"the handle that a new user would get"`
	Groups   []string   `json:"groups"`

	HasGroups        bool `json:"has_groups" doc:"the claim was found, even if it is empty"`
	GroupsUnreadable bool `json:"groups_unreadable" doc:"the claim has an unknown form, or refers to another source"`
	Unreachable      bool `json:"unreachable" doc:"the node has no usable response from the provider"`
}

// Inspect verifies an ID token as a sign-in would under settings that need not be stored, and reports what it has read.
// nonce is empty for a refreshed token. Inspect shares no cache with real sign-ins, so it cannot affect them.
func Inspect(ctx context.Context, settings bus.SSOSettings, now func() time.Time, in bus.SignIn, nonce string) Inspection {
	out := Inspection{Groups: []string{}}
	// A token that is not even meant for these settings causes no request.
	unsigned := &oidc.Config{
		ClientID: settings.Client, SupportedSigningAlgs: allowedAlgorithms, InsecureSkipSignatureCheck: true, SkipExpiryCheck: true,
	}
	if _, err := oidc.NewVerifier(settings.Issuer, nil, unsigned).Verify(ctx, in.IDToken); err != nil {
		out.Rejected = err.Error()
		return out
	}
	read, err := New(nil, now).readToken(ctx, settings, 0, in, nonce)
	out.Claims = formatClaims(read.claims)
	out.Userinfo = formatClaims(read.userinfo)
	if err != nil {
		out.Rejected = err.Error()
		out.Unreachable = bus.CodeOf(err) == bus.Unavailable
		return out
	}
	out.Handle = bus.HandleFrom(read.Name)
	out.Groups = append(out.Groups, read.Groups...)
	out.HasGroups = read.Groups != nil
	out.GroupsUnreadable = read.GroupsUnreadable
	return out
}

func formatClaims(claims claimSet) string {
	if claims == nil {
		return ""
	}
	text, _ := json.Marshal(claims) // they were parsed from JSON
	return string(text)
}
