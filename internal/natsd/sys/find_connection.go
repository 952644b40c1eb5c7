package sys

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
)

// FindConnection returns the open or recently closed connection with this ID. It fails if the server no longer knows it.
func (m *Monitor) FindConnection(ctx context.Context, cid uint64) (Connection, error) {
	var list struct {
		Connections []json.RawMessage `json:"connections"`
	}
	if err := m.ReadAtMost(ctx, fmt.Sprintf("/connz?auth=1&state=all&cid=%d", cid), maxPolledBytes, &list); err != nil {
		return Connection{}, err
	}
	if len(list.Connections) != 1 {
		return Connection{}, fmt.Errorf("the server has no connection %d", cid)
	}

	// The monitoring port indents its JSON, but the readers of Tags expect the compact form.
	var compact bytes.Buffer
	if err := json.Compact(&compact, list.Connections[0]); err != nil {
		return Connection{}, err
	}
	conn := Connection{rawJSON: compact.Bytes()}
	ForEachMember(conn.rawJSON, conn.setField)
	return conn, nil
}
