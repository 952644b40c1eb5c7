package callout

import (
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
)

// connzSubject is the name in account CTRL of $SYS.REQ.SERVER.PING.CONNZ. accounts.conf allows
// this request, as well as kicks.
const connzSubject = "sys.connz"

// controlServers implements loginServers and connLister with a connection to account CTRL.
type controlServers struct{ control *nats.Conn }

func (cs controlServers) ping(ctx context.Context, node string) bool {
	return sys.AnyResponds(ctx, cs.control, []string{node})
}

// isSameServer reports whether the server with that ID still runs on node. Asking about one client is the cheapest request that
// returns the ID, and the client doesn't have to exist.
func (cs controlServers) isSameServer(ctx context.Context, node, serverID string) bool {
	return cs.queryLogin(ctx, &authRequest{serverName: node, serverID: serverID, clientID: 1}) != loginUnknown
}

func (cs controlServers) list(ctx context.Context, node string) sys.ConnectionLists {
	return sys.ListNode(ctx, cs.control, node, answerTimeout)
}

func (cs controlServers) kickLogin(ctx context.Context, c *authRequest) sys.Outcome {
	return sys.Kick(ctx, cs.control, c.serverID, c.clientID)
}

// queryLogin asks the server that sent authReq whether it has admitted that connection. It returns loginUnknown if
// there is no usable response before ctx is canceled.
func (cs controlServers) queryLogin(ctx context.Context, authReq *authRequest) loginState {
	// Use a temporary inbox instead of Request, to save memory in nats-server. Several servers may respond on this
	// subject, so it keeps a reply mapping for each request for minutes, even after the first reply. Unsubscribing from
	// the inbox frees that mapping immediately.
	inbox := cs.control.NewInbox()
	responses := make(chan *nats.Msg, 4)
	sub, err := cs.control.ChanSubscribe(inbox, responses)
	if err != nil {
		return loginUnknown
	}
	defer func() { _ = sub.Unsubscribe() }()

	query, _ := json.Marshal(map[string]any{"server_name": authReq.serverName, "exact_match": true, "cid": authReq.clientID, "auth": true})
	if cs.control.PublishRequest(connzSubject, inbox, query) != nil {
		return loginUnknown
	}

	select {
	case msg := <-responses:
		return parseLoginState(msg.Data, authReq.serverID)
	case <-ctx.Done():
		return loginUnknown
	}
}

// parseLoginState reads a CONNZ response for one connection, and returns whether the server has admitted that
// connection. It returns loginUnknown if the response is malformed or isn't from the server with serverID.
func parseLoginState(response []byte, serverID string) loginState {
	var list struct {
		Data struct {
			ServerID    string `json:"server_id"`
			Connections []struct {
				Account string `json:"account"`
			} `json:"connections"`
		} `json:"data"`
	}
	if json.Unmarshal(response, &list) != nil || list.Data.ServerID != serverID {
		return loginUnknown
	}

	// A connection has an account once it is admitted.
	for _, conn := range list.Data.Connections {
		if conn.Account != "" {
			return loginAdmitted
		}
	}
	return loginNotAdmitted
}
