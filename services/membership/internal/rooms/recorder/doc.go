// Package recorder stores the messages that members publish to durable rooms (rooms with history). It writes each message to
// the room's stream and tells the sender where it was stored.
//
// Streams can't safely subscribe to users' subjects directly. JetStream acts on headers and reply subjects, so a member
// could permanently stop a stream or make the server publish into another room. Instead, the recorder copies the payload and
// the headers allowed by storedHeaders from room.<room>.<U>.> to store.<room>.<U>.>, where <U> is the sender. It replies
// only to the sender's inbox.
//
// The recorders on all nodes form one queue group. A recorder leaves the group while it has no lease (a quorum's
// confirmation that its access data is current). It checks write permission for every message. A change to the sender's
// access waits until any message in progress is stored or abandoned. So once a call that removes write permission
// returns, no more messages from that sender can be stored.
//
// A message is acknowledged only after a quorum has stored it. If there is no response, it may or may not be stored, and the
// sender should retry with the same ID, which the stream deduplicates for two minutes. The recorder never retries, because
// that could reorder messages.
//
// The number and size of pending messages are limited, per room and in total. Above these limits, senders get a temporary
// error.
package recorder
