package streamio

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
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

// carrierMargin is how long the message that holds a source's position must remain unexpired to be relied on. The
// restore has to finish in that time.
const carrierMargin = time.Hour

// SetSite records that the source copies from a stream at a remote site. found says whether the site still has the
// stream that the source has read. config belongs to the stream that has the source. SetSite sets IsOtherOrigin, and
// notes whether messages may be copied twice.
func (p *SourcePosition) SetSite(site bus.Handle, found FoundOrigin, config jsapi.StreamConfig) {
	// carrierMsg is the copied message whose header holds the source's position. A complete header also identifies the
	// site's stream, and can be relied on unless the message expires during the restore. A restore never replaces a
	// site's stream, so such a header is kept, and the servers compare the identity themselves whenever the site
	// connects.
	words, _ := sourceWords(p.carrierMsg.Header)
	headerHasIdentity := len(words) == sourceHeaderWords && !p.carrierMsg.IsExpired(config, time.Now().Add(carrierMargin))

	p.site = site
	p.IsOtherOrigin = headerHasIdentity || found != SameOrigin

	// Messages may repeat if some were already copied, and neither the header nor the site confirms that the stream is
	// the same. A source with its own consumer is safe, because it takes its position from that consumer.
	p.mayRepeat = !headerHasIdentity && found == UnknownOrigin && p.Reached > 0 && p.Consumer == nil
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
	case p.carrierSeq > 0: // a message holds the position, so the server would ignore opt_start_seq
		return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream",
			p.describe(), p.Reached)
	}
	return fmt.Sprintf("it may get the messages of %s up to %d again, because the site couldn't confirm that it still has the same stream. "+
		"If the site's stream wasn't recreated, set opt_start_seq %d for that source before the site reconnects, "+
		"and set it back to 1 once a new message has arrived",
		p.describe(), p.Reached, p.Reached+1)
}
