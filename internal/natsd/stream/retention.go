package stream

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// OldestAuditTime returns when the first block of an audit stream was written. After a repair or a restore, that is
// long before the stream stored it. If the block can't be read, it returns the time of storing.
func OldestAuditTime(ctx context.Context, nc *nats.Conn, info *jetstream.StreamInfo) time.Time {
	ctx, cancel := context.WithTimeout(ctx, APITimeout)
	defer cancel()
	chains := strings.TrimSuffix(Definition(info.Config.Name).Subjects[0], ">") + "*"              // excludes test writes
	request, _ := json.Marshal(map[string]any{"seq": info.State.FirstSeq, "next_by_subj": chains}) // never fails
	reply, err := nc.RequestWithContext(ctx, "$JS.API.STREAM.MSG.GET."+info.Config.Name, request)
	if err != nil {
		return info.State.FirstTime
	}

	var response struct {
		Message struct {
			Data []byte `json:"data"`
		} `json:"message"`
	}
	_ = json.Unmarshal(reply.Data, &response) // without data, there is no time
	if at := auditBlockTime(response.Message.Data); !at.IsZero() && at.Before(info.State.FirstTime) {
		return at
	}
	return info.State.FirstTime
}

// auditBlockTime returns the time of a block in the format of docs/design/audit.md, or that of the first earlier block
// that it contains. It is zero if data is no block.
func auditBlockTime(data []byte) time.Time {
	type header struct {
		At time.Time `json:"at"`
	}
	var block struct {
		header
		Restored struct {
			Blocks []struct {
				Block header `json:"block"`
			} `json:"blocks"`
		} `json:"restored"`
	}
	line, _, _ := bytes.Cut(data, []byte("\n"))
	if json.Unmarshal(line, &block) != nil {
		return time.Time{}
	}
	if earlier := block.Restored.Blocks; len(earlier) > 0 {
		return earlier[0].Block.At
	}
	return block.At
}
