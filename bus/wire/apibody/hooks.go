package apibody

import (
	"time"

	"unibus.internal/bus"
)

// CreateHook is the body of POST /v1/rooms/{room}/hooks.
type CreateHook struct {
	Name      bus.HookName `json:"name"`
	Topic     string       `json:"topic,omitempty" doc:"The topic that the webhook publishes to. The default is the webhook's name."`
	Template  string       `json:"template,omitempty" maxLength:"8192" doc:"A Go text/template that converts each posted JSON document into the text of a message."`
	ExpiresIn Seconds      `json:"expires_in_seconds,omitempty" minimum:"1" maximum:"316224000" doc:"How many seconds the secret is valid. If omitted, it never expires."`
	Signed    bool         `json:"signed,omitempty" doc:"If true, senders can also authenticate by signing the request body, as GitHub and Gitea do."`
	Reads     bool         `json:"reads,omitempty" doc:"If true, creates a read token, which can read the room through GET /read but can't publish. Only an owner of the room can create or renew one."`
	Expect    Seconds      `json:"expect_seconds,omitempty" minimum:"10" maximum:"31622400" doc:"Raise an alert if the webhook receives nothing for this many seconds."`
}

// RenewHook is the body of the route that renews a webhook.
type RenewHook struct {
	ExpiresIn *Seconds `json:"expires_in_seconds,omitempty" minimum:"0" maximum:"316224000" doc:"How many seconds the new secret is valid, or 0 for no expiry. The default is the lifetime of the previous secret."`
}

// SaveForwarder is the body of PUT /v1/rooms/{room}/forwards/{forward}.
type SaveForwarder struct {
	Revision uint64     `json:"revision,omitempty" doc:"The latest revision of the forwarder that you have seen. Omit it to create a new forwarder."`
	Next     uint64     `json:"next" minimum:"1" doc:"The sequence number of the first message that hasn't been forwarded yet."`
	At       *time.Time `json:"at,omitempty" doc:"The timestamp of the last message before next. Omit it if there is no such message."`
	Holder   string     `json:"holder,omitempty" maxLength:"100" doc:"The process that is currently running the forwarder. Omit it to record that the process has stopped."`
	Since    time.Time  `json:"since" doc:"When the current process took over forwarding the room's messages to the other system."`
	Stuck    *time.Time `json:"stuck,omitempty" doc:"When the destination started rejecting messages. Omit it while forwarding works."`
	Why      string     `json:"why,omitempty" maxLength:"300" doc:"The most recent error from the destination."`
	Ended    bool       `json:"ended,omitempty" doc:"Set to true to remove the forwarder."`
}
