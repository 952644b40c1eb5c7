// Package api tests the API's responses to users and attackers, and their entries in the audit log.
package api

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
)

// world is a team.World with the helpers of this package.
type world struct{ *team.World }

func newWorld(t testing.TB, o cluster.Options) *world {
	t.Helper()
	return &world{team.Start(t, o)}
}

// apiWorld is a world whose clients validate every response against the OpenAPI document.
type apiWorld struct{ *openapi.World }

func newAPIWorld(t testing.TB, o cluster.Options) *apiWorld {
	t.Helper()
	return &apiWorld{openapi.Start(t, o)}
}

// jsonObject is a JSON object.
type jsonObject = map[string]any
