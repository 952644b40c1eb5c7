// Package jsapi defines JetStream API types for packages that read or write the API's raw JSON.
//
// These packages don't use the equivalent types in nats.go, because those drop unknown fields or reject unknown values.
// Also, the linter (.golangci.yml) allows only a few packages to import them.
package jsapi

import (
	"encoding/json"
	"errors"
	"fmt"
)

// Error is an error response of the JetStream API, from nats-server or from the unibus gateway.
type Error struct {
	Code        int    `json:"code"` // an HTTP status
	ErrCode     int    `json:"err_code"`
	Description string `json:"description"`
}

// NewError returns an Error with an HTTP status and one of nats-server's error codes.
func NewError(status, errCode int, description string) *Error {
	return &Error{Code: status, ErrCode: errCode, Description: description}
}

func (e *Error) Error() string { return e.Description }

// HasErrCode reports whether err is an [Error] with this code.
func HasErrCode(err error, errCode int) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.ErrCode == errCode
}

// ErrNoResponse means that no server has answered a request in time.
var ErrNoResponse = errors.New("no server responds")

// Decode returns the error contained in a JetStream API response. If there is none, it decodes the response
// into result, unless result is nil.
func Decode(data []byte, result any) error {
	if len(data) == 0 && result == nil {
		return nil
	}

	var failure struct {
		Error *Error `json:"error"`
	}
	if err := json.Unmarshal(data, &failure); err != nil {
		return fmt.Errorf("cannot decode the server's response: %w", err)
	}
	if failure.Error != nil {
		return failure.Error
	}

	if result == nil {
		return nil
	}
	return json.Unmarshal(data, result)
}

// The codes of nats-server's errors. Client libraries turn some of them into errors of their own.
const (
	CodeBadRequest         = 10003
	CodeNoPeers            = 10005
	CodeUnavailable        = 10008
	CodeConsumerCreate     = 10012
	CodeConsumerNotFound   = 10014
	CodeMaxConsumers       = 10026
	CodeMirrorSizeTooSmall = 10030
	CodeMessageNotFound    = 10037
	CodeSourceSizeTooSmall = 10046
	CodeStreamNotFound     = 10059
	CodePurgeFailed        = 10110
	CodeStreamExists       = 10130
	CodeConsumerExists     = 10148

	CodeConsumerDoesNotExist = 10149
)
