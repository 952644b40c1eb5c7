package join

import (
	"context"
	"encoding/json"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// inspection is what a node has read from a user's tokens, in its response to POST /v1/sso/test. Rejected is the reason
// if it didn't accept them, and Claims and Userinfo are JSON.
type inspection struct {
	Rejected, Claims, Userinfo string
	Handle                     bus.Handle
	Groups                     []string
	Unreachable                bool
	HasGroups                  bool `json:"has_groups"`
	GroupsUnreadable           bool `json:"groups_unreadable"`
}

// inspect asks a node which username and groups it would read from the provider's tokens under the given single sign-on
// settings. nonce is empty for refreshed tokens.
func (s *Session) inspect(ctx context.Context, node Node, settings bus.SSOSettings, tokens client.Tokens, nonce string) (inspection, error) {
	ctx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	// The node does not need these fields, and the size of a request is limited.
	settings.Groups = []bus.SSOGroup{}
	settings.Previous = nil

	request := map[string]any{"sso": settings, "id_token": tokens.ID}
	if nonce != "" {
		request["nonce"] = nonce
	}
	if settings.UsesUserinfo() {
		request["access_token"] = tokens.Access
	}
	body, err := json.Marshal(request)
	if err != nil {
		return inspection{}, err
	}

	status, header, response, err := node.API.Do(ctx, http.MethodPost, "/v1/sso/test", body)
	if err != nil {
		return inspection{}, err
	}
	if err := client.ErrorOf(status, header, response); err != nil {
		return inspection{}, err
	}

	var out struct{ Test inspection }
	err = json.Unmarshal(response, &out)
	return out.Test, err
}
