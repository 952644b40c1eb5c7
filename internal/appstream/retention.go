package appstream

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// Retentions returns the retention of each stream of an account, by name, as far as the servers respond within 2 s.
//
// It asks for the configurations of the streams, which can be large enough to cost the caller its connection. So it is for
// commands, and not for services.
func Retentions(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string]string, error) {
	byNode, err := requestJsz(ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true,"config":true}`, account.NATSAccount()))
	retentions := map[string]string{}
	for _, j := range byNode {
		for _, held := range j.Accounts {
			for _, d := range held.Streams {
				retentions[d.Name] = d.Config.Retention
			}
		}
	}
	return retentions, err
}

// DeletionWarning returns a sentence if the acks of a shared consumer delete messages from a stream with this retention, and
// otherwise "".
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
