package proxy

import (
	"encoding/json"
	"strconv"

	"unibus.internal/internal/natsd/jsapi"
)

// This file keeps the replica count of an interest stream when an application updates it. nats-server creates a stream's new
// replicas before their consumers, so raising the count loses messages. Passing on the library's default of one would instead lower
// a stream that has three.
//
// The user may not be allowed to read the stream's info, so the proxy finds the count with probes: copies of the update that also ask
// for a move to a cluster that cannot exist. The server rejects every probe, and its error code tells whether the probe's replica
// count and retention are the stream's current ones. test/upstream checks these codes.

// impossiblePlacement matches no server, because cluster names cannot contain spaces.
const impossiblePlacement = `{"cluster":"unibus proxy probe"}`

// The error codes with which JetStream rejects a probe.
const (
	codeGuessDiffers  = 10123 // the replica count or the retention differs
	codeNoPeers       = 10005 // this code and the next two mean that both match the stream
	codeMoving        = 10124
	codeReconfiguring = 10226
)

const (
	interestRetention = `"interest"`
	limitsRetention   = `"limits"` // the only retention that can be changed to interest
)

// streamGuess is what a probe assumes about the existing stream.
type streamGuess struct {
	replicas  int
	retention string
}

// interestUpdate is the exchange for a stream update that asks for interest retention.
type interestUpdate struct {
	req              request
	log              *limitedLog
	guesses          []streamGuess // the first one is being tried
	isRealUpdateSent bool          // the probes are over, and the real update has been sent
}

func isInterestUpdate(req request) bool {
	var config struct{ Retention json.RawMessage } // like the server, this accepts the key in any case
	return req.isUpdate && json.Unmarshal(req.body(), &config) == nil && string(config.Retention) == interestRetention
}

// newInterestUpdate prepares an update of a stream with interest retention, which must keep the stream's replica count.
// The proxy finds that count by trial, so this lists the guesses: each count with each retention that the stream may
// have now.
func newInterestUpdate(req request, log *limitedLog) *interestUpdate {
	u := &interestUpdate{req: req, log: log}
	// One replica comes first, because the account's limits can reject a probe for more before the server compares anything.
	for _, replicas := range []int{1, RaisedReplicas, 2} {
		u.guesses = append(u.guesses, streamGuess{replicas, interestRetention}, streamGuess{replicas, limitsRetention})
	}
	return u
}

func (u *interestUpdate) probe() []byte {
	return u.formatWith(jsonObject{"placement": []byte(impossiblePlacement), "retention": []byte(u.guesses[0].retention)})
}

// formatWith returns the update with the guessed replica count and the given fields.
func (u *interestUpdate) formatWith(fields jsonObject) []byte {
	fields["num_replicas"] = []byte(strconv.Itoa(u.guesses[0].replicas))
	return u.req.formatWithFields(fields)
}

// isGuessConfirmed reports whether the server objects only to a probe's move, so that the probe's replica count and
// retention are the stream's.
func isGuessConfirmed(probeErr *jsapi.Error) bool {
	return probeErr.ErrCode == codeNoPeers || probeErr.ErrCode == codeMoving || probeErr.ErrCode == codeReconfiguring
}

// next decides what the proxy sends after each response while it updates an interest stream. The update must keep the
// stream's replica count, which the proxy has to find by trial. It sends probes: copies of the update with a guessed
// count and retention, which also ask to move the stream to a cluster that can't exist. Every probe fails, but the
// error shows whether the guess was right.
//
// apiErr is the response's error. next returns another probe, or the real update, or nil to pass the response on to the
// client. Unexpected errors are passed on too, so the stream is never updated with an unconfirmed count.
func (u *interestUpdate) next(apiErr *jsapi.Error) []byte {
	switch {
	case apiErr == nil: // only the real update can succeed
		if kept := u.guesses[0].replicas; kept < RaisedReplicas {
			u.log.warn(replicaErrors, "interest stream %.100q keeps its replica count of %d, because adding replicas in a stream update "+
				"can lose messages; to add replicas safely, see unibusctl help stream-failures", u.req.stream, kept)
		}
	case u.isRealUpdateSent: // the real update failed, so pass on its error
	// The server refuses to move and rescale a stream at once. So the guess differs from the stream: try the next one.
	case apiErr.ErrCode == codeGuessDiffers && len(u.guesses) > 1:
		u.guesses = u.guesses[1:]
		return u.probe()
	case isGuessConfirmed(apiErr): // send the real update with that count
		u.isRealUpdateSent = true
		return u.formatWith(jsonObject{})
	}
	return nil
}
