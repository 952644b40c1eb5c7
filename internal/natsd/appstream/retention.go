package appstream

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// Retentions returns the retention policy of each of an account's streams by name, from the servers that respond within
// 2 s.
//
// It requests the stream configurations, which can be large enough to cost the caller its connection. Call it only from
// commands, and not from services.
func Retentions(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]string, error) {
	byNode, err := requestStreams(ctx, servers, account, sys.JszRequest{Configs: true})
	retentions := map[string]string{}
	for _, streams := range byNode {
		for _, s := range streams {
			retentions[s.Name] = s.Config.Retention
		}
	}
	return retentions, err
}

// DeletionWarning returns a warning if the stream's retention policy lets the account that it is shared with delete
// messages by acknowledging them. Otherwise it returns "".
func DeletionWarning(s bus.AppShare, retention string) string {
	switch retention {
	case "workqueue":
		return fmt.Sprintf("stream %s of account %s is a work queue: the acks of account %s delete its messages", s.Stream, s.From, s.To)
	case "interest":
		return fmt.Sprintf("stream %s of account %s has interest retention: the acks of account %s delete the messages that no other consumer needs",
			s.Stream, s.From, s.To)
	}
	return ""
}
