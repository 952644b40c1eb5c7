package streamio

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// This file handles sources whose origin (the stream that they copy from) is at a remote site.

// FoundOrigin says which stream a remote site has under the name of a source's origin.
type FoundOrigin int

// The values of FoundOrigin.
const (
	UnknownOrigin FoundOrigin = iota // the site didn't answer, or its answer doesn't fit the position
	SameOrigin                       // the stream that the source has read
	NewOrigin                        // a stream with none of the messages that the source has read, or no stream
)

// positionMsgMargin is how long the message that holds a source's position must remain unexpired to be relied on. The
// restore has to finish in that time.
const positionMsgMargin = time.Hour

// SetSite prepares the restore of a source that copies from a stream (its origin) at a remote site. The site may have
// recreated that stream since the backup, and then the saved position is meaningless. atSite says whether the site
// still has the same stream, as far as is known. config belongs to the stream that is being restored.
func (p *SourcePosition) SetSite(site bus.Handle, atSite FoundOrigin, config jsapi.StreamConfig) {
	// The position is saved in the Nats-Stream-Source header of the last copied message. A complete header also holds
	// the origin's identity. That is of use only if the message doesn't expire during the restore.
	words, _ := sourceWords(p.positionMsg.Header)
	headerHasIdentity := len(words) == sourceHeaderWords && !IsExpired(p.positionMsg, config, time.Now().Add(positionMsgMargin))

	p.site = site

	// With IsOriginUnverified, the restore doesn't vouch for the position: it leaves the identity in the header, or
	// else reads the origin from its start. So set it if the site hasn't confirmed the stream. Also set it if the
	// header has the identity, because the servers can then check it themselves each time the site connects.
	p.IsOriginUnverified = headerHasIdentity || atSite != SameOrigin

	// Messages may be copied twice if some were copied already, and neither the header nor the site can tell whether
	// the stream is the same. A source with its own consumer is safe, because it takes its position from that consumer.
	p.mayRepeat = !headerHasIdentity && atSite == UnknownOrigin && p.Reached > 0 && p.Consumer == nil
}

// describe returns the name of the source's origin, with its site if it has one.
func (p SourcePosition) describe() string {
	if p.site == "" {
		return p.Name
	}
	return fmt.Sprintf("%s at site %s", p.Name, p.site)
}

// siteWarning returns a warning for the user if messages from a remote site may be copied a second time, or "".
func (p SourcePosition) siteWarning() string {
	switch {
	case !p.mayRepeat:
		return ""
	case p.positionMsgSeq > 0: // a message holds the position, so the server would ignore opt_start_seq
		return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream",
			p.describe(), p.Reached)
	}
	return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream. "+
		"If the site's stream wasn't recreated, set opt_start_seq %d for that source before the site reconnects, "+
		"and set it back to 1 once a new message has arrived",
		p.describe(), p.Reached, p.Reached+1)
}
