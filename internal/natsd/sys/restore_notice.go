package sys

import "time"

const (
	// RestoreNoticeSubject is the subject, in account CTRL, on which a restore announces that it is writing users.
	// During that time, the auth services close a connection that logs in with an unknown key or token, instead of
	// rejecting it. The message is empty.
	RestoreNoticeSubject = "unibus.ask.restore.users"
	// RestoreNoticeInterval is the time between two such notices.
	RestoreNoticeInterval = time.Second
)
