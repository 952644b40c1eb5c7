package alerts

import (
	"fmt"

	"unibus.internal/bus/client"
	"unibus.internal/bus/hook"
)

// Parse returns the alerts in a hook's message.
func Parse(topic string, text, document []byte) []hook.Alert {
	return hook.ReadReport(topic, "", text, document).Alerts
}

// FromReport builds an Alert from the message that reports it.
func FromReport(m client.Message, a hook.Alert) Alert {
	return newAlert(m, hook.Report{Alerts: []hook.Alert{a}}, 0)
}

// AckRanges returns sequence ranges, for AckMessage, that cover the matching unacknowledged alerts.
func (s *State) AckRanges(match func(Alert) bool) (ranges []string) {
	for _, a := range s.Unacked() {
		if one := fmt.Sprintf("%d-%d", a.Seq, a.Seq); match(a) && (ranges == nil || ranges[len(ranges)-1] != one) {
			ranges = append(ranges, one)
		}
	}
	return ranges
}
