package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
)

// maxDirectBatch is the largest number of messages that a server returns to one request of DirectGet.
const maxDirectBatch = 1024

// DirectGet fetches a batch of messages from any replica of a stream. request is encoded as nats-server's
// JSApiMsgGetRequest. DirectGet works without a leader, but the replica may lag. more reports whether further messages
// match.
func DirectGet(ctx context.Context, nc *nats.Conn, name string, request any) (msgs []Message, more bool, err error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, false, err
	}

	inbox := nc.NewInbox()
	sub, err := nc.ChanSubscribe(inbox, make(chan *nats.Msg, maxDirectBatch+1)) // SubscribeSync would allocate 512 KiB
	if err != nil {
		return nil, false, err
	}
	defer func() { _ = sub.Unsubscribe() }()
	if err := nc.PublishRequest("$JS.API.DIRECT.GET."+name, inbox, body); err != nil {
		return nil, false, err
	}

	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil {
			return nil, false, err
		}
		switch status := m.Header.Get("Status"); status {
		case "": // a stored message
		case "204", "404": // the end of the batch, or no message at all
			pending := m.Header.Get("Nats-Num-Pending")
			return msgs, pending != "" && pending != "0", nil
		default:
			return nil, false, fmt.Errorf("status %s %s", status, m.Header.Get("Description"))
		}

		at, err1 := time.Parse(time.RFC3339Nano, m.Header.Get(nats.JSTimeStamp))
		seq, err2 := strconv.ParseUint(m.Header.Get(nats.JSSequence), 10, 64)
		if err := errors.Join(err1, err2); err != nil {
			return nil, false, err
		}
		msgs = append(msgs, Message{Subject: m.Header.Get(nats.JSSubject), Sequence: seq, At: at, Header: m.Header, Data: m.Data})
	}
}
