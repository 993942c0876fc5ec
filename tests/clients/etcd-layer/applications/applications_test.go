// Package applications checks that applications which expect etcd work unchanged, and that a gateway keeps its promises to them.
package applications

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// patient returns a context with a timeout, so that a silent stream fails its test.
func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	t.Cleanup(cancel)
	return ctx
}

func rejects(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("expected an error with %q, got %v", text, err)
	}
}

func put(t *testing.T, client *clientv3.Client, key, value string, options ...clientv3.OpOption) (revision int64) {
	t.Helper()
	response, err := client.Put(patient(t), key, value, options...)
	cluster.Must(t, err)
	return response.Header.Revision
}

func grant(t *testing.T, client *clientv3.Client) clientv3.LeaseID {
	t.Helper()
	lease, err := client.Grant(patient(t), 3600)
	cluster.Must(t, err)
	return lease.ID
}

func addWatcher(stream pb.Watch_WatchClient, key string) (*pb.WatchResponse, error) {
	create := &pb.WatchCreateRequest{Key: []byte(key)}
	// If the stream has failed, Recv returns the reason.
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	return stream.Recv()
}

// watch opens a stream with one watcher. Unlike etcd's client, the stream neither reads ahead nor resumes.
func watch(t *testing.T, client *clientv3.Client, key string) pb.Watch_WatchClient {
	t.Helper()
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(patient(t))
	cluster.Must(t, err)
	response, err := addWatcher(stream, key)
	if cluster.Must(t, err); response.Canceled {
		t.Fatal(response.CancelReason)
	}
	return stream
}

// observe returns an observer that has received the current leader.
func observe(t *testing.T, client *clientv3.Client, name string) v3electionpb.Election_ObserveClient {
	t.Helper()
	stream, err := v3electionpb.NewElectionClient(client.ActiveConnection()).Observe(patient(t), &v3electionpb.LeaderRequest{Name: []byte(name)})
	cluster.Must(t, err)
	_, err = stream.Recv()
	cluster.Must(t, err)
	return stream
}

// encode replaces each <text> by a string in base64, which is how etcd's JSON form has keys and values.
func encode(body string) string {
	return regexp.MustCompile(`<.*?>`).ReplaceAllStringFunc(body, func(text string) string {
		return `"` + base64.StdEncoding.EncodeToString([]byte(text[1:len(text)-1])) + `"`
	})
}

// A web client sends HTTP requests to one port.
type web struct {
	url, authorization, cookie string
	tls                        *tls.Config
}

// open sends a request of the form "METHOD PATH [BODY]", and does not wait for the body of the response.
func (w web) open(t *testing.T, line string) *http.Response {
	t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	request, err := http.NewRequestWithContext(patient(t), method, w.url+path, strings.NewReader(encode(body)))
	cluster.Must(t, err)
	for name, value := range map[string]string{"Content-Type": "application/json", "Authorization": w.authorization, "Cookie": w.cookie} {
		if value != "" {
			request.Header.Set(name, value)
		}
	}
	response, err := (&http.Transport{TLSClientConfig: w.tls, DisableKeepAlives: true}).RoundTrip(request)
	cluster.Must(t, err)
	return response
}

func (w web) status(t *testing.T, line string) int {
	t.Helper()
	response := w.open(t, line)
	response.Body.Close()
	return response.StatusCode
}

// find returns the part of a response that matches the group in a pattern.
func (w web) find(t *testing.T, line, pattern string) string {
	t.Helper()
	body, err := io.ReadAll(w.open(t, line).Body)
	cluster.Must(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(body)
	if match == nil {
		t.Fatalf("%s: expected %s, got %s", line, pattern, body)
	}
	return string(match[1])
}
