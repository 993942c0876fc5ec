// Package kubernetes runs an unmodified control plane on the layer, with fake nodes.
package kubernetes

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	appsclient "k8s.io/client-go/kubernetes/typed/apps/v1"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"tinykv/tests/clients/etcd-layer/cluster"
)

const namespace = "default"

func startControlPlane(t *testing.T, endpoints []string) *rest.Config {
	dir, host := t.TempDir(), cluster.Loopback()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		cluster.Must(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	run := func(name string, arguments ...string) {
		cluster.Run(t, name, cluster.Program(filepath.Join(os.Getenv("KUBERNETES"), name), arguments...))
	}
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	cluster.Must(t, err)
	key := write("key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)})))
	config := &rest.Config{Host: "https://" + host + ":12443", BearerToken: rand.Text(), QPS: -1}
	config.Insecure = true
	run("kube-apiserver", "--etcd-servers", strings.Join(endpoints, ","), "--etcd-compaction-interval=15s",
		"--bind-address", host, "--secure-port=12443", "--cert-dir", dir, "--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none",
		"--token-auth-file", write("tokens.csv", config.BearerToken+",admin,admin,system:masters\n"),
		"--service-account-key-file", key, "--service-account-signing-key-file", key, "--service-account-issuer=https://example.org",
		"--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=TaintNodesByCondition")
	client := coreclient.NewForConfigOrDie(config)
	cluster.WaitUntil(t, "the API server is ready", func() bool {
		return client.RESTClient().Get().AbsPath("/readyz").Do(t.Context()).Error() == nil
	})
	kubeconfig := write("kubeconfig", fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "it",
		"clusters": [{"name": "it", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
		"users": [{"name": "it", "user": {"token": %q}}],
		"contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}]}`, config.Host, config.BearerToken))
	common := []string{"--kubeconfig", kubeconfig, "--secure-port=0", "--leader-elect=false", "--kube-api-qps=200", "--kube-api-burst=200"}
	// The fake nodes send no heartbeats.
	run("kube-controller-manager", append(common, "--controllers=*,-node-lifecycle-controller")...)
	run("kube-scheduler", common...)
	return config
}

// actAsKubelets reports each scheduled pod as ready, and removes each one that is being deleted.
func actAsKubelets(t *testing.T, pods coreclient.PodInterface, known cache.Store) {
	for ; t.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
		for _, object := range known.List() {
			// After an error, the next pass tries again.
			if pod := object.(*core.Pod); pod.DeletionTimestamp != nil {
				_ = pods.Delete(t.Context(), pod.Name, *meta.NewDeleteOptions(0))
			} else if pod.Spec.NodeName != "" && pod.Status.Phase != core.PodRunning {
				ready := `{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}`
				_, _ = pods.Patch(t.Context(), pod.Name, types.MergePatchType, []byte(ready), meta.PatchOptions{}, "status")
			}
		}
	}
}

func deployment(name string, replicas int) *apps.Deployment {
	labels := map[string]string{"app": name}
	count := int32(replicas)
	return &apps.Deployment{Name: name, Spec: apps.DeploymentSpec{
		Replicas: &count,
		Selector: &meta.LabelSelector{MatchLabels: labels},
		Template: core.PodTemplateSpec{
			ObjectMeta: meta.ObjectMeta{Labels: labels},
			Spec:       core.PodSpec{Containers: []core.Container{{Name: "it", Image: "first"}}},
		},
	}}
}

func TestPodsUnderFaults(t *testing.T) {
	count := cluster.Size(1000, 40)
	ctx := t.Context()
	c := cluster.Start(t, cluster.Options{Gateways: 2, Proxies: true, Scheduler: []string{"gc.life-time=20s", "gc.period=5s"}})
	config := startControlPlane(t, c.Endpoints)
	client := coreclient.NewForConfigOrDie(config)
	deployments := appsclient.NewForConfigOrDie(config).Deployments(namespace)
	for i := range 20 {
		room := core.ResourceList{core.ResourcePods: resource.MustParse("200")}
		node := &core.Node{Name: fmt.Sprint("node", i), Status: core.NodeStatus{Capacity: room, Allocatable: room}}
		_, err := client.Nodes().Create(ctx, node, meta.CreateOptions{})
		cluster.Must(t, err)
	}
	for name, replicas := range map[string]int{"web": 0, "kept": 10} {
		_, err := deployments.Create(ctx, deployment(name, replicas), meta.CreateOptions{})
		cluster.Must(t, err)
	}
	source := cache.NewListWatchFromClient(client.RESTClient(), "pods", namespace, fields.Everything())
	informer := cache.NewSharedInformer(source, &core.Pod{}, 0)
	go informer.RunWithContext(ctx)
	go actAsKubelets(t, client.Pods(namespace), informer.GetStore())

	awaitPods := func(what, image string, expected int) {
		start := time.Now()
		for last, progressed := -1, start; ; time.Sleep(200 * time.Millisecond) {
			all, ready := 0, 0
			for _, object := range informer.GetStore().List() {
				if pod := object.(*core.Pod); pod.Labels["app"] == "web" {
					all++
					if pod.Spec.Containers[0].Image == image && pod.Status.Phase == core.PodRunning {
						ready++
					}
				}
			}
			if all == expected && ready == expected {
				break
			}
			if all+ready != last {
				last, progressed = all+ready, time.Now()
			} else if time.Since(progressed) > cluster.Patience {
				t.Fatalf("%s is stuck with %d of %d pods ready", what, ready, all)
			}
		}
		t.Logf("%s: %d pods after %v", what, expected, time.Since(start).Round(time.Second))
	}
	change := func(what, image string, replicas int) {
		patch := fmt.Sprintf(`{"spec": {"replicas": %d, "template": {"spec": {"containers": [{"name": "it", "image": %q}]}}}}`, replicas, image)
		cluster.WaitUntil(t, what+" is accepted", func() bool {
			_, err := deployments.Patch(ctx, "web", types.StrategicMergePatchType, []byte(patch), meta.PatchOptions{})
			return err == nil
		})
		awaitPods(what, image, replicas)
	}

	// The cut has a phase of its own, because a kill would also end the stale watches. First they all move to one gateway.
	c.Gateways[1].Kill()
	change("start with one gateway", "first", 1)
	c.Gateways[1].Start()
	c.AwaitHealth()
	heal := c.Cut(0, 0, 1, 2)
	change("scale up while a gateway is cut off", "first", count/2)
	heal()

	stop := c.InjectFaults(4*time.Second, func() string {
		if names := informer.GetStore().ListKeys(); len(names) > 0 {
			return "/registry/pods/" + names[mathrand.IntN(len(names))]
		}
		return "/registry/pods/"
	})
	change("scale up", "first", count)
	change("roll out", "second", count)
	change("scale down", "second", count/2)
	cluster.WaitUntil(t, "the delete is accepted", func() bool {
		err := deployments.Delete(ctx, "web", meta.DeleteOptions{})
		return err == nil || apierrors.IsNotFound(err)
	})
	awaitPods("delete", "", 0)
	stop()

	cluster.WaitUntil(t, "the informer's cache equals a list", func() bool {
		listed, cached := map[string]string{}, map[string]string{}
		list, err := client.Pods(namespace).List(ctx, meta.ListOptions{})
		if err != nil {
			return false
		}
		for _, pod := range list.Items {
			listed[pod.Name] = pod.ResourceVersion
		}
		for _, object := range informer.GetStore().List() {
			cached[object.(*core.Pod).Name] = object.(*core.Pod).ResourceVersion
		}
		return len(listed) == 10 && maps.Equal(listed, cached)
	})
	// The API server serves that list from its own cache.
	stored, err := cluster.Connect(t, c.Endpoints...).Get(ctx, "/registry/pods/", clientv3.WithPrefix())
	cluster.Must(t, err)
	for _, kv := range stored.Kvs {
		object, found, _ := informer.GetStore().GetByKey(strings.TrimPrefix(string(kv.Key), "/registry/pods/"))
		if !found || object.(*core.Pod).ResourceVersion != fmt.Sprint(kv.ModRevision) {
			t.Errorf("the informer does not have %s at %d", kv.Key, kv.ModRevision)
		}
	}
	if stored.Count != 10 {
		t.Errorf("%d pods are stored", stored.Count)
	}
}
