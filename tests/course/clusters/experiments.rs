//! Short scenarios in which one rule of a store matters. Random faults would reach them too rarely. The book shows two
//! of them as experiments.

mod project2b {
    use engine::Cf;
    use proto::StoreId;
    use raftstore::CommandResponse;

    use crate::client::{header, put};
    use crate::cluster::settings;
    use crate::runner::run;

    /// The applied index is saved with the data, because a restart must know which entries the data contains.
    #[test]
    fn the_applied_index_is_saved() {
        run(3, &settings(), async |cluster| {
            let applied = || cluster.apply_states(1.into())[0].1;
            let before = applied();
            cluster.put("k", "value").await;
            cluster.must_hold(1, Cf::Default, "k", "value").await;
            assert!(
                applied() > before,
                "Store 1 has applied a put, but its applied index on disk is still {before}."
            );
        });
    }

    /// A proposal is done only if the entry at its index also has its term, because another leader may have replaced it.
    #[test]
    fn a_deposed_leader_has_a_proposal() {
        run(3, &settings(), async |cluster| {
            cluster.put("k", "old").await;
            let region = cluster.region("k").await;
            let leader = cluster.leader(region.id).await;
            let deposed = StoreId::new(leader.store_id);
            cluster.partition([deposed], cluster.stores().into_iter().filter(|it| *it != deposed));
            let response =
                cluster.send(deposed, header(&region, leader), put(Cf::Default, "k", "new"));
            cluster.put("other", "value").await;
            cluster.heal_network();
            let is_done = matches!(response.await, Some(Ok(CommandResponse::Written)));
            let found = cluster.get("k").await.unwrap_or_default();
            assert!(
                !is_done || found == "new",
                "An acknowledged write is lost: store {deposed} has responded \"done\" to the put of k = new, but k is {found}."
            );
        });
    }
}

mod project2c {
    use engine::Cf;
    use proto::StoreId;
    use raftstore::{Admin, Command, Config, state};

    use crate::cluster::{millis, settings};
    use crate::runner::run;

    /// A store that finds an applying state at its start finishes an install, at whatever step the power has failed.
    #[test]
    fn a_store_crashes_during_an_install() {
        run(3, &Config { log_gc_count: 10, ..settings() }, async |cluster| {
            let [slow, two, three] = [1, 2, 3].map(StoreId::new);
            for round in 0..12 {
                cluster.partition([slow], [two, three]);
                for number in 0..15 {
                    cluster.put(&format!("k{number}"), &round.to_string()).await;
                }
                cluster.sleep(millis(500)).await;
                cluster.heal_network();
                let applying =
                    || state::applying_state(&*cluster.engines(slow).kv, 1.into()).unwrap();
                // On real threads, the install may be over before the test looks.
                cluster.poll_within(millis(2000), millis(1) / 10, applying).await;
                cluster.sleep(millis(round) / 4).await;
                cluster.stop(slow);
                cluster.start(slow);
                cluster.put("last", &round.to_string()).await;
                for key in ["last", "k0", "k14"] {
                    cluster.must_hold(1, Cf::Default, key, &round.to_string()).await;
                }
            }
        });
    }

    /// A compaction that is applied after a later one changes nothing, because the entries in between are gone.
    #[test]
    fn a_compaction_is_late() {
        run(3, &settings(), async |cluster| {
            for key in ["a", "b", "c"] {
                cluster.put(key, "value").await;
            }
            cluster.sleep(millis(500)).await;
            let region = cluster.region("").await;
            let (store, applied, _) = cluster.apply_states(region.region_id())[0];
            let saved = state::raft_state(&*cluster.engines(store).raft, region.region_id());
            let term = saved.unwrap().unwrap().last_term;
            let compact = |index| Command::Admin(Admin::CompactLog { index, term });
            cluster.ask_together(&region, [compact(applied), compact(applied - 1)]).await;
            cluster.sleep(millis(500)).await;
            for (store, _, (truncated, _)) in cluster.apply_states(region.region_id()) {
                assert_eq!(truncated, applied, "the last compacted entry on store {store}");
            }
        });
    }
}

mod project3b {
    use engine::Cf;
    use proto::eraftpb::{ConfChangeType, Message, MessageType};
    use proto::metapb::Peer;
    use proto::raft_serverpb::RaftMessage;
    use raftstore::{Admin, Command, CommandResponse, RegionError, state};

    use crate::client::{header, put};
    use crate::cluster::{millis, settings};
    use crate::runner::run;

    /// A request with an old epoch is rejected, because its client takes the region for larger than it is.
    #[test]
    fn a_client_has_missed_a_split() {
        run(3, &settings(), async |cluster| {
            cluster.put("z", "value").await;
            let whole = cluster.region("z").await;
            let leader = cluster.leader(whole.id).await;
            cluster.ask_together(&whole, [cluster.split(&whole, "m")]).await;
            let look = || cluster.scheduler().region_by_key(b"z").filter(|it| it.id != whole.id);
            let right = cluster.poll_within(millis(5000), millis(10), look).await;
            let right = right.expect("the right part of a split elects a leader, which reports it");
            let moved =
                *right.peer_on_store(leader.store_id.into()).expect("it is on the same stores");
            cluster.must_remove_peer(right.id, moved).await;
            cluster.must_lack(leader.store_id, Cf::Default, "z").await;
            cluster.note(|| {
                "z has left this store, but a client still takes it for a key of region 1"
                    .to_owned()
            });
            match cluster.send(leader.store_id.into(), header(&whole, leader), Command::Read).await
            {
                Some(Err(RegionError::EpochNotMatch { .. })) => {}
                Some(Ok(CommandResponse::Read(read))) => panic!(
                    "An acknowledged write is missing: a client with the old epoch reads z = {:?} in region 1.",
                    read.snapshot.get(Cf::Default, b"z").unwrap()
                ),
                other => {
                    panic!("A request with an old epoch gets EpochNotMatch, and not {other:?}.")
                }
            }
            assert_eq!(cluster.get("z").await.as_deref(), Some("value"));
        });
    }

    /// A write that follows a split in the log is rejected at apply, because the leader has checked it before the split.
    #[test]
    fn a_write_follows_a_split_in_the_log() {
        run(3, &settings(), async |cluster| {
            cluster.put("z", "old").await;
            let region = cluster.region("z").await;
            let commands = [
                cluster.split(&region, "m"),
                put(Cf::Default, "a", "1"),
                put(Cf::Default, "z", "new"),
            ];
            for result in &cluster.ask_together(&region, commands).await[1..] {
                let is_rejected = matches!(result, Some(Err(RegionError::EpochNotMatch { .. })));
                assert!(
                    is_rejected,
                    "A write behind a split gets EpochNotMatch, and not {result:?}."
                );
            }
            assert_eq!(cluster.get("z").await.as_deref(), Some("old"));
        });
    }

    /// Of two changes that were proposed in the same epoch, the second is rejected at apply, and changes nothing.
    #[test]
    fn two_changes_have_the_same_epoch() {
        run(3, &settings(), async |cluster| {
            cluster.put("a", "1").await;
            let region = cluster.region("a").await;
            let leader = cluster.leader(region.id).await;
            let peer: Peer =
                *region.peers.iter().find(|it| **it != leader).expect("there are three");
            let remove =
                Command::Admin(Admin::ChangePeer { change: ConfChangeType::RemoveNode, peer });
            let commands = [cluster.split(&region, "m"), cluster.split(&region, "f"), remove];
            for result in &cluster.ask_together(&region, commands).await[1..] {
                let is_rejected = matches!(result, Some(Err(RegionError::EpochNotMatch { .. })));
                assert!(
                    is_rejected,
                    "A change behind a split gets EpochNotMatch, and not {result:?}."
                );
            }
            let regions =
                state::region_states(&*cluster.engines(leader.store_id.into()).kv).unwrap();
            let versions: Vec<_> =
                regions.iter().map(|(_, it)| it.region.as_ref().unwrap().epoch().version).collect();
            let next = region.epoch().version + 1;
            assert_eq!(
                versions,
                [next, next],
                "Both parts of one split are on disk, with the next version."
            );
        });
    }

    /// A removed peer stays removed, because its tombstone rejects the messages that were sent to it before.
    #[test]
    fn a_message_for_a_removed_peer_is_late() {
        run(3, &settings(), async |cluster| {
            let region = cluster.region("").await;
            let leader = cluster.leader(region.id).await;
            let peer = *region.peers.iter().find(|it| **it != leader).expect("there are three");
            cluster.put("a", "1").await;
            cluster.must_hold(peer.store_id, Cf::Default, "a", "1").await;
            cluster.must_remove_peer(region.id, peer).await;
            cluster.must_lack(peer.store_id, Cf::Default, "a").await;
            cluster.sleep(millis(200)).await;
            let msg_type = MessageType::MsgHeartbeat.into();
            let heartbeat =
                Message { msg_type, from: leader.id, to: peer.id, term: 6, ..Message::default() };
            let late = RaftMessage {
                region_id: region.id,
                region_epoch: region.region_epoch,
                from_peer: Some(leader),
                to_peer: Some(peer),
                message: Some(heartbeat),
                ..RaftMessage::default()
            };
            cluster.backend().router(peer.on_store()).raft_message(Box::new(late));
            cluster.sleep(millis(50)).await;
            let saved =
                state::raft_state(&*cluster.engines(peer.on_store()).raft, region.region_id());
            assert_eq!(
                saved.unwrap(),
                None,
                "A late heartbeat has created peer {} again.",
                peer.id
            );
        });
    }

    /// A split and a membership change are synced, because a power failure must not undo what other stores rely on.
    #[test]
    fn the_power_fails_after_a_change() {
        run(3, &settings(), async |cluster| {
            cluster.put("a", "1").await;
            for splits in [true, false] {
                let region = cluster.region("a").await;
                let leader = cluster.leader(region.id).await;
                let peer = *region.peers.iter().find(|it| **it != leader).expect("there are three");
                let remove =
                    Command::Admin(Admin::ChangePeer { change: ConfChangeType::RemoveNode, peer });
                let command = if splits { cluster.split(&region, "m") } else { remove };
                cluster.put("a", "2").await;
                let results = cluster.ask_together(&region, [command]).await;
                assert!(
                    matches!(results[0], Some(Ok(_))),
                    "A valid change is done, but: {results:?}"
                );
                let store = leader.store_id.into();
                cluster.stop(store);
                let saved = state::region_state(&*cluster.engines(store).kv, region.region_id());
                let epoch = saved.unwrap().unwrap().region.unwrap().epoch();
                assert_ne!(
                    epoch,
                    region.epoch(),
                    "A change of a region survives a power failure, but this one is undone."
                );
                cluster.start(store);
                cluster.put("a", "3").await;
                cluster.sleep(millis(500)).await;
            }
        });
    }
}
