package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
)

// tokenRotationRequest names a login token to replace.
type tokenRotationRequest struct {
	ID    string `json:"id"`
	Hours int    `json:"for"` // how long the old token still works
}

// rotateToken creates the successor of a login token. The browser receives its secret only in this response. in.Hours is
// the overlap.
func rotateToken(ctx context.Context, s *server, in tokenRotationRequest) (bus.RotatedToken, error) {
	return s.API.RotateLoginToken(ctx, in.ID, bus.TokenRotation{Overlap: new(time.Duration(in.Hours) * time.Hour)})
}

// secretInUse is a secret that a user without access knows.
type secretInUse struct {
	Action      string               `json:"action"`      // what would end it
	Connections []bus.ConnectionInfo `json:"connections"` // nil for a webhook or an invite
}

// secretsPreview is what ending the secrets of a user without access would do.
type secretsPreview struct {
	Secrets []secretInUse `json:"secrets"`
	Missing []string      `json:"missing"` // nodes whose connections are unknown
}

// previewEndSecrets lists the secrets that a user without access knows, with their connections. It changes nothing.
func previewEndSecrets(ctx context.Context, s *server, in userRequest) (any, error) {
	if in.User == "" {
		return nil, errNoUser
	}
	departed, err := offboard.FindDeparted(ctx, s.API, in.User, s.now())
	if err != nil {
		return nil, err
	}
	list, err := s.API.Connections(ctx, bus.ConnectionQuery{})
	if err != nil {
		return nil, err
	}

	preview := secretsPreview{Secrets: []secretInUse{}, Missing: list.Missing}
	for _, d := range departed {
		for _, secret := range offboard.ListSecrets(d.Left) {
			entry := secretInUse{Action: secret.Action}
			if secret.IsLogin() {
				entry.Connections = append([]bus.ConnectionInfo{}, secret.ConnectionsIn(list.Connections)...)
			}
			preview.Secrets = append(preview.Secrets, entry)
		}
	}
	return preview, nil
}

// errNoUser keeps a request without a user from meaning all users.
var errNoUser error = bus.E(bus.Invalid, "the request doesn't say whose secrets it is about")

// endSecrets ends the secrets that a user without access knows. If a change isn't confirmed, it returns that one.
func endSecrets(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	if in.User == "" {
		return bus.Change{}, errNoUser
	}

	// An admin may have thousands of secrets, so each request gets a timeout of its own.
	options := offboard.EndOptions{Caller: s.API.Key().NKey(), Timeout: changeTimeout, Now: s.now}
	result, err := offboard.End(context.WithoutCancel(ctx), s.API, in.User, options)
	for _, change := range result.Changes {
		if !change.Verified {
			return change, err
		}
	}
	return bus.Change{Verified: true}, err
}

func keepSecrets(ctx context.Context, s *server, in userRequest) (bus.Change, error) {
	return offboard.Keep(ctx, s.API, in.User)
}

// endOldHookSecrets ends the grace period of the secrets that a webhook's renewals have replaced.
func endOldHookSecrets(ctx context.Context, s *server, in hookRequest) (bus.Change, error) {
	return s.API.EndOldHookSecrets(ctx, in.Room, in.Name)
}
