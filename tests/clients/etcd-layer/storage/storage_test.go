// Package storage runs the storage tests of k8s.io/apiserver. With AGAINST_ETCD=1 it checks this harness on etcd.
package storage

import (
	"context"
	"errors"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/util/feature"
	featuretesting "k8s.io/component-base/featuregate/testing"
	"k8s.io/utils/clock"

	"tinykv/tests/clients/etcd-layer/cluster"
)

// A fixture is Kubernetes' own store on an empty server. It is also the store's transformer, which some tests replace.
type fixture struct {
	storage.Interface
	client   *kubernetes.Client
	codec    runtime.Codec
	recorder *suite.KubernetesRecorder
	original *suite.PrefixTransformer

	mutex   sync.Mutex
	current value.Transformer
}

func (f *fixture) replace(transformer value.Transformer) (undo func()) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	before := f.current
	f.current = transformer
	return func() { f.replace(before) }
}

func (f *fixture) transformer() value.Transformer {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return f.current
}

func (f *fixture) TransformFromStorage(ctx context.Context, data []byte, of value.Context) ([]byte, bool, error) {
	return f.transformer().TransformFromStorage(ctx, data, of)
}

func (f *fixture) TransformToStorage(ctx context.Context, data []byte, of value.Context) ([]byte, error) {
	return f.transformer().TransformToStorage(ctx, data, of)
}

func (f *fixture) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) func() {
	copied := *f.original
	return f.replace(modify(&copied))
}

// UpdateTransformer lets a test inject errors, which the store then takes for a corrupt object.
func (f *fixture) UpdateTransformer(modify suite.TransformerModifier) func() {
	return f.replace(etcd3.WithCorruptObjErrorHandlingTransformer(modify(f.original)))
}

func (f *fixture) UnderlyingStorage() storage.Interface {
	return f.Interface
}

func (f *fixture) isStored(ctx context.Context, t *testing.T, key string) {
	response, err := f.client.KV.Get(ctx, key)
	if cluster.Must(t, err); response.Count != 1 {
		t.Fatalf("%s is not stored", key)
	}
}

func (f *fixture) write(ctx context.Context, t *testing.T) (revision int64) {
	response, err := f.client.KV.Put(ctx, "other", "")
	cluster.Must(t, err)
	return response.Header.Revision
}

func (f *fixture) compact(ctx context.Context, t *testing.T, version string) {
	revision, err := strconv.ParseInt(version, 10, 64)
	cluster.Must(t, err)
	cluster.WaitUntil(t, "the store knows of the compaction", func() bool {
		if f.CompactRevision() == revision {
			return true
		}
		// Kubernetes announces a compaction in this key, and guards it by the version of the key.
		announced, err := f.client.KV.Get(ctx, "compact_rev_key")
		cluster.Must(t, err)
		if len(announced.Kvs) == 0 || string(announced.Kvs[0].Value) != version {
			_, _, _, err = etcd3.Compact(ctx, f.client.Client, versionOf(announced), revision)
			cluster.Must(t, err)
		}
		return false
	})
}

func versionOf(response *clientv3.GetResponse) int64 {
	if len(response.Kvs) == 0 {
		return 0
	}
	return response.Kvs[0].Version
}

// podOf splits a key of the form /pods/NAMESPACE/NAME, in which the namespace is optional.
func podOf(key string) (name, namespace string, err error) {
	namespace, name = path.Split(strings.TrimPrefix(key, "/pods/"))
	return name, strings.TrimSuffix(namespace, "/"), nil
}

func open(t *testing.T, endpoints []string) *fixture {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	cluster.Must(t, errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)))
	client, err := kubernetes.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	cluster.Must(t, err)
	t.Cleanup(func() { client.Close() })

	f := &fixture{client: client, original: suite.NewPrefixTransformer([]byte("test!"), false)}
	f.current = f.original
	f.codec = apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion)
	f.recorder = suite.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes = f.recorder
	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	versioner := storage.APIObjectVersioner{}
	store, err := etcd3.New(client, compactor, f.codec, func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		podOf, "", "/pods/", schema.GroupResource{Resource: "pods"}, f, leases, etcd3.NewDefaultDecoder(f.codec, versioner), versioner)
	cluster.Must(t, err)
	t.Cleanup(store.Close)
	f.Interface = store
	return f
}

type test = func(context.Context, *testing.T, *fixture)

func plain(run func(context.Context, *testing.T, storage.Interface)) test {
	return func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f.Interface) }
}

func transforming(run func(context.Context, *testing.T, suite.InterfaceWithPrefixTransformer)) test {
	return func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f) }
}

// The number of reads is a property of Kubernetes' store, and not of the server.
func paging(run func(context.Context, *testing.T, storage.Interface, suite.CallsValidation)) test {
	return func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f, nil) }
}

func compacting(run func(context.Context, *testing.T, storage.Interface, suite.Compaction)) test {
	return func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f, f.compact) }
}

var tests = map[string]test{
	"ClusterScopedWatch":                         plain(suite.RunTestClusterScopedWatch),
	"ConditionalDelete":                          plain(suite.RunTestConditionalDelete),
	"CreateWithKeyExist":                         plain(suite.RunTestCreateWithKeyExist),
	"CreateWithTTL":                              plain(suite.RunTestCreateWithTTL),
	"DelayedWatchDelivery":                       plain(suite.RunTestDelayedWatchDelivery),
	"DeleteTriggerWatch":                         plain(suite.RunTestDeleteTriggerWatch),
	"DeleteWithConflict":                         plain(suite.RunTestDeleteWithConflict),
	"DeleteWithSuggestion":                       plain(suite.RunTestDeleteWithSuggestion),
	"DeleteWithSuggestionAndConflict":            plain(suite.RunTestDeleteWithSuggestionAndConflict),
	"DeleteWithSuggestionOfDeletedObject":        plain(suite.RunTestDeleteWithSuggestionOfDeletedObject),
	"GetListRecursivePrefix":                     plain(suite.RunTestGetListRecursivePrefix),
	"GuaranteedUpdateChecksStoredData":           transforming(suite.RunTestGuaranteedUpdateChecksStoredData),
	"GuaranteedUpdateWithConflict":               plain(suite.RunTestGuaranteedUpdateWithConflict),
	"GuaranteedUpdateWithSuggestionAndConflict":  plain(suite.RunTestGuaranteedUpdateWithSuggestionAndConflict),
	"GuaranteedUpdateWithTTL":                    plain(suite.RunTestGuaranteedUpdateWithTTL),
	"KeySchema":                                  plain(suite.RunTestKeySchema),
	"ListContinuation":                           paging(suite.RunTestListContinuation),
	"ListContinuationWithFilter":                 paging(suite.RunTestListContinuationWithFilter),
	"ListInconsistentContinuation":               compacting(suite.RunTestListInconsistentContinuation),
	"ListPaginationRareObject":                   paging(suite.RunTestListPaginationRareObject),
	"ListPaging":                                 plain(suite.RunTestListPaging),
	"ListResourceVersionMatch":                   transforming(suite.RunTestListResourceVersionMatch),
	"NamespaceScopedList":                        plain(suite.RunTestNamespaceScopedList),
	"NamespaceScopedWatch":                       plain(suite.RunTestNamespaceScopedWatch),
	"PreconditionalDeleteWithOnlySuggestionPass": plain(suite.RunTestPreconditionalDeleteWithOnlySuggestionPass),
	"PreconditionalDeleteWithSuggestion":         plain(suite.RunTestPreconditionalDeleteWithSuggestion),
	"SendInitialEventsBackwardCompatibility":     plain(suite.RunSendInitialEventsBackwardCompatibility),
	"TransformationFailure":                      transforming(suite.RunTestTransformationFailure),
	"UnconditionalDelete":                        plain(suite.RunTestUnconditionalDelete),
	"ValidateDeletionWithOnlySuggestionValid":    plain(suite.RunTestValidateDeletionWithOnlySuggestionValid),
	"ValidateDeletionWithSuggestion":             plain(suite.RunTestValidateDeletionWithSuggestion),
	"Watch":                                      plain(suite.RunTestWatch),
	"WatchContextCancel":                         plain(suite.RunTestWatchContextCancel),
	"WatchError":                                 transforming(suite.RunTestWatchError),
	"WatchErrorIsBlockingFurtherEvents":          transforming(suite.RunWatchErrorIsBlockingFurtherEvents),
	"WatchFromNonZero":                           plain(suite.RunTestWatchFromNonZero),
	"WatchFromZero":                              compacting(suite.RunTestWatchFromZero),
	"WatchInitializationSignal":                  plain(suite.RunTestWatchInitializationSignal),
	"WatchListMatchSingle":                       plain(suite.RunWatchListMatchSingle),
	"WatchSemanticInitialEventsExtended":         plain(suite.RunWatchSemanticInitialEventsExtended),
	"WatchSemantics":                             plain(suite.RunWatchSemantics),
	"WatcherTimeout":                             plain(suite.RunTestWatcherTimeout),
	"CompactRevision": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestCompactRevision(ctx, t, f, f.write, f.compact)
	},
	"ConsistentList": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestConsistentList(ctx, t, f, f.write, false, true, false)
	},
	"Create": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestCreate(ctx, t, f, f.isStored)
	},
	"DeleteOnce": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestDeleteOnce(ctx, t, f, "", f.codec)
	},
	"Get": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGet(ctx, t, f, f.write)
	},
	"GetListNonRecursive": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGetListNonRecursive(ctx, t, f.write, f)
	},
	"GuaranteedUpdate": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGuaranteedUpdate(ctx, t, f, f.isStored)
	},
	"List": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestList(ctx, t, f, f.compact, false, f.recorder)
	},
	"OptimisticConcurrency": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestOptimisticConcurrency(ctx, t, f, false, f.recorder)
	},
	"ProgressNotify": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunOptionalTestProgressNotify(ctx, t, f, f.write)
	},
	"Stats": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestStats(ctx, t, f, f.codec, f, false)
	},
	"UpdateOnce": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestUpdateOnce(ctx, t, f, "", f.codec)
	},
	"WatchDeleteEventObjectHaveLatestRV": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchDeleteEventObjectHaveLatestRV(ctx, t, f, true, false, nil)
	},
	"WatchDispatchBookmarkEvents": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchDispatchBookmarkEvents(ctx, t, f, false)
	},
	"WatchMultiKeyTransaction": func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchMultiKeyTransaction(ctx, t, f, f.client.Client)
	},
	"WatchWithUnsafeDelete": func(ctx context.Context, t *testing.T, f *fixture) {
		featuretesting.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, features.AllowUnsafeMalformedObjectDeletion, true)
		suite.RunTestWatchWithUnsafeDelete(ctx, t, f, errors.New("bits flipped"))
	},
}

// skipped has the tests that assume a counter of revisions, with what they expect. UNSKIP=1 runs them.
var skipped = map[string]string{
	"ConsistentList":                     "each write adds one to the revision",
	"DeleteOnce":                         "an error has the revision of the last write",
	"Get":                                "an error has the revision of the last write",
	"List":                               "a list has the revision of the last write, and the next one is in the future",
	"ListContinuation":                   "a list has the revision of the last write",
	"ListContinuationWithFilter":         "a list has the revision of the last write",
	"UpdateOnce":                         "an error has the revision of the last write",
	"WatchListMatchSingle":               "a bookmark has the revision of the last write",
	"WatchSemanticInitialEventsExtended": "a bookmark has the revision of the last write",
}

func TestStorage(t *testing.T) {
	for name, run := range tests {
		t.Run(name, func(t *testing.T) {
			if os.Getenv("AGAINST_ETCD") != "" {
				run(t.Context(), t, open(t, cluster.StartEtcd(t, 1, "--watch-progress-notify-interval=1s")))
				return
			}
			if why, found := skipped[name]; found && os.Getenv("UNSKIP") == "" {
				t.Skip(why)
			}
			run(t.Context(), t, open(t, cluster.Start(t, cluster.Options{}).Endpoints))
		})
	}
}
