package proxy

import "unibus.internal/internal/natsd/jsapi"

// This file decides what follows when the server rejects three replicas for a stream that the client declared with one.
// The client's own request is sent only for a stream that already exists with one replica, so that its application keeps
// working. In every other case, the client gets the server's error.

// raisedCreate is the exchange for a request to create a stream.
type raisedCreate struct {
	req             request
	log             *limitedLog
	isSentAsWritten bool // the request has been sent as the client wrote it
}

// next returns the client's own request if a stream with that name exists. The server then accepts it only if the
// settings are the same, and changes nothing.
func (c *raisedCreate) next(apiErr *jsapi.Error) []byte {
	switch {
	case apiErr == nil && c.isSentAsWritten:
		warnOfSingleReplica(c.log, c.req.stream)
	case apiErr == nil, c.isSentAsWritten: // the client gets the response
	case apiErr.ErrCode == codeStreamNameInUse:
		c.isSentAsWritten = true
		return c.req.formatWith(c.req.body())
	default:
		warnOfRejection(c.log, c.req.stream, apiErr)
	}
	return nil
}

// updateStep is the form in which a raisedUpdate was last sent.
type updateStep int

const (
	sentRaised      updateStep = iota // with three replicas
	sentProbe                         // as a probe for one replica: see interest.go
	sentAsWritten                     // because the stream has one replica
	sentRaisedAgain                   // because it has more, and the client should get that request's error rather than the probe's
)

// raisedUpdate is the exchange for a stream update that doesn't ask for interest retention.
type raisedUpdate struct {
	req  request
	log  *limitedLog
	step updateStep
}

// next sends a probe after the server has rejected three replicas, and then the client's own request if the stream has
// one replica.
func (u *raisedUpdate) next(apiErr *jsapi.Error) []byte {
	switch {
	case apiErr == nil && u.step == sentAsWritten:
		warnOfSingleReplica(u.log, u.req.stream)
	case apiErr == nil, u.step == sentAsWritten: // the client gets the response
	case apiErr.ErrCode == jsapi.CodeUnavailable, apiErr.ErrCode == jsapi.CodeStreamNotFound: // the replica count isn't the cause
	case u.step == sentRaised:
		u.step = sentProbe
		return u.req.formatWithFields(jsonObject{"placement": []byte(impossiblePlacement)})
	case u.step == sentProbe && isGuessConfirmed(apiErr):
		u.step = sentAsWritten
		return u.req.formatWith(u.req.body())
	case u.step == sentProbe:
		u.step = sentRaisedAgain
		return u.req.formatWith(raiseReplicas(u.req.body()))
	default:
		warnOfRejection(u.log, u.req.stream, apiErr)
	}
	return nil
}

func warnOfSingleReplica(log *limitedLog, stream string) {
	log.warn(replicaErrors, "stream %.100q has one replica, because it already existed and the request could not add more; "+
		"see unibusctl help stream-failures", stream)
}

func warnOfRejection(log *limitedLog, stream string, apiErr *jsapi.Error) {
	log.warn(replicaErrors, "the server rejected stream %.100q with three replicas: %.200s (%d); see unibusctl help proxy",
		stream, apiErr.Description, apiErr.ErrCode)
}
