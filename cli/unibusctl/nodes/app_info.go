package nodes

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/stream"
)

// The retention policies with which a consumer's acknowledgement removes a message.
const (
	workQueueRetention = "workqueue"
	interestRetention  = "interest"
)

// appStreamInfo is what a comparison needs of a leader's report about a stream of an application account.
type appStreamInfo struct {
	Config appStreamConfig `json:"config"`
	State  struct {
		Messages uint64 `json:"messages"`
		Bytes    uint64 `json:"bytes"`
	} `json:"state"`
	Cluster struct {
		Leader    string        `json:"leader"`
		Followers []appFollower `json:"replicas"`
	} `json:"cluster"`
	Now   time.Time `json:"ts"` // by the leader's clock
	Error *struct {
		Description string `json:"description"`
	} `json:"error"`
}

type appStreamConfig struct {
	Retention      string        `json:"retention"`
	MaxAge         time.Duration `json:"max_age"`
	AllowMsgTTL    bool          `json:"allow_msg_ttl"`
	MaxConsumers   int           `json:"max_consumers"`
	ConsumerLimits struct {
		InactiveThreshold time.Duration `json:"inactive_threshold"`
	} `json:"consumer_limits"`
}

type appFollower struct {
	Name    string `json:"name"`
	Current bool   `json:"current"`
	Offline bool   `json:"offline"`
}

// currentNodes returns the leader, and the followers that have applied all of its log.
func (i *appStreamInfo) currentNodes() []string {
	nodes := []string{i.Cluster.Leader}
	for _, f := range i.Cluster.Followers {
		if f.Current && !f.Offline {
			nodes = append(nodes, f.Name)
		}
	}
	return nodes
}

// accountLogin is a connection to an account, or the reason why there is none.
type accountLogin struct {
	nc  *nats.Conn
	err error
}

// streamInfo asks a stream's leader about it.
func (l accountLogin) streamInfo(ctx context.Context, name string) (*appStreamInfo, error) {
	if l.err != nil {
		return nil, l.err
	}
	ctx, cancel := context.WithTimeout(ctx, stream.APITimeout)
	defer cancel()
	var info appStreamInfo
	response, err := l.nc.RequestWithContext(ctx, "$JS.API.STREAM.INFO."+name, nil)
	if err == nil {
		err = json.Unmarshal(response.Data, &info)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("its settings cannot be read: %w", err)
	case info.Error != nil:
		return nil, fmt.Errorf("its settings cannot be read: %s", info.Error.Description)
	}
	return &info, nil
}
