//! Dispatches each command to the module for its kind of object.

use crate::command::Command;
use crate::envelope::Envelope;
use crate::networks::NewNetwork;
use crate::refusal::{Change, Refusal};
use crate::{Cluster, DeferredJob, Initialisation};

impl Cluster {
    /// Applies one command. A rejected command changes nothing but the time.
    pub fn apply(&mut self, envelope: Envelope) -> Result<Change, Refusal> {
        self.advance_time(envelope.at);
        let Envelope {
            caller,
            feature_level,
            body,
            ..
        } = envelope;
        let realm = caller.realm;
        if let Command::InitCluster { cluster, settings } = body {
            return match self.id() {
                Some(before) if before != cluster => {
                    Err(Refusal::AlreadyInitialised { cluster: before })
                }
                Some(_) => Ok(Change::Founded(cluster)),
                None => {
                    self.founding = Some(Initialisation {
                        id: cluster,
                        settings,
                        feature_level,
                        at: self.now,
                    });
                    Ok(Change::Founded(cluster))
                }
            };
        }
        if self.founding.is_none() {
            return Err(Refusal::NotInitialised);
        }
        let is_raise = matches!(body, Command::RaiseFeatureLevel { .. });
        if feature_level > self.feature_level() && !is_raise {
            return Err(Refusal::TooNew);
        }
        match body {
            Command::InitCluster { cluster, .. } => Ok(Change::Founded(cluster)),
            Command::RaiseFeatureLevel { level } => Ok(self.raise_feature_level(level)),
            Command::SetPolicy(policy) => {
                if let Some(founding) = &mut self.founding {
                    founding.settings.policy = policy;
                }
                Ok(Change::Policy)
            }
            Command::InitAuthority(authority) => Ok(self.init_authority(authority)),
            Command::RecordCertificate {
                serial,
                name,
                expires,
            } => Ok(self.record_certificate(serial, name, expires, caller.identity)),
            Command::RevokeCertificates { serials } => Ok(self.revoke_certificates(serials)),
            Command::RotateJoinToken { generation } => Ok(self.rotate_join_token(generation)),
            Command::AddNode {
                node,
                name,
                endpoint,
                address,
                labels,
            } => self.add_node(node, name, endpoint, address, labels),
            Command::ShareTlsFiles { node, files } => self.share_tls_files(node, files),
            Command::UpdateNode {
                node,
                name,
                address,
                availability,
                labels,
                with_volumes,
            } => {
                let changed = self.update_node(node, name, address, availability, labels)?;
                if let Some(availability) = availability {
                    self.drain_volumes(node, availability, with_volumes)?;
                }
                Ok(changed)
            }
            Command::SetNodeEndpoint {
                node,
                endpoint,
                address,
            } => self.set_node_endpoint(node, endpoint, address),
            Command::ResetNodeLosses { node } => self.reset_losses(node),
            Command::Maintain { node, until } => self.maintain(node, until),
            Command::ConfirmLost { node, is_off } => self.confirm_lost(node, is_off),
            Command::LocateManager {
                manager,
                node,
                sockets,
            } => self.locate_manager(manager, node, sockets),
            Command::RemoveNode { node, force } => self.remove_node(node, force),
            Command::RetireEngine { endpoint } => self.retire_engine(endpoint),
            Command::ReportNode { node, engine } => self.report_node(node, engine),
            Command::MarkNodeReady { node } => self.mark_ready(node),
            Command::MarkNodeDown { node, reason } => self.mark_down(node, reason),
            Command::Reserve(reservation) => {
                let (request, recipe) = (reservation.request, reservation.recipe);
                let outcome = self.reserve_for_owner(realm, reservation);
                self.release_if_unused(request, recipe);
                outcome
            }
            Command::Bind { request, container } => self.bind(request, container),
            Command::Release { request } => self.release(request),
            Command::Adopt {
                reservation,
                container,
                holds_resources,
            } => self.adopt(realm, reservation, container, holds_resources),
            Command::BeginRename { request, new_name } => self.begin_rename(request, new_name),
            Command::EndRename { request, keep } => self.end_rename(request, keep),
            Command::SetClaim {
                request,
                claim,
                observed,
            } => self.set_claim(request, claim, observed),
            Command::SetGeneric { request, generic } => self.set_generic(request, generic),
            Command::Exited { request, run } => self.exited(request, run),
            Command::AcquireResources { request, running } => {
                self.acquire_resources(request, running)
            }
            Command::Started {
                request,
                anonymous_volumes,
            } => self.started(request, anonymous_volumes),
            Command::Restart { request, run, step } => self.restart(request, run, step),
            Command::InvalidateCreateSpec { request, leaves } => {
                self.invalidate_create_spec(request, leaves)
            }
            Command::SetCreateSpec(new) => {
                let (request, recipe) = (new.request, Some(new.recipe));
                let outcome = self.set_create_spec(&new);
                self.release_if_unused(request, recipe);
                outcome
            }
            Command::RetryCreate {
                request,
                again,
                recipe,
            } => {
                let outcome = self.retry_create(request, again, recipe);
                self.release_if_unused(again, Some(recipe));
                outcome
            }
            Command::Move {
                because,
                moves,
                volumes,
            } => self.move_all(realm, because, moves, volumes),
            Command::ConfirmMove { request } => self.confirm_move(request),
            Command::CancelMove { request } => self.cancel_move(request),
            Command::ForgetReplaced { node, request } => Ok(self.forget_replaced(node, request)),
            Command::BeginVolumeMove(new) => self.begin_volume_move(new),
            Command::AbortVolumeMove { id, why } => self.abort_volume_move(id, why),
            Command::EndVolumeMove { id } => Ok(self.end_volume_move(id)),
            Command::Remove { request } => self.remove(request),
            Command::JobDone { node, job } => Ok(self.job_done(node, job)),
            Command::ForgetTombstone { request } => Ok(self.forget_tombstone(request)),
            Command::Supersede {
                request,
                container,
                node,
                name,
            } => self.supersede(request, container, node, name),
            Command::AddNetwork {
                network,
                name,
                spec,
                group,
                node,
                overlay,
            } => {
                let new = NewNetwork {
                    id: network,
                    name,
                    spec,
                    group,
                    node,
                    overlay,
                };
                self.add_network(realm, new)
            }
            Command::RealiseNetwork {
                network,
                node,
                engine_id,
            } => self.realise_network(network, node, engine_id),
            Command::JoinNetwork {
                request,
                network,
                aliases,
                observed,
            } => self.join_network(request, network, aliases, observed),
            Command::LeaveNetwork { request, network } => self.leave_network(request, network),
            Command::LeaveNetworkLater { request, network } => {
                self.leave_network_later(request, network)
            }
            Command::SetUnmanagedUse {
                network,
                node,
                engine_id,
                in_use,
            } => self.set_unmanaged_use(network, node, engine_id, in_use),
            Command::RenumberNetwork { network, from, to } => {
                self.renumber_network(network, from, to)
            }
            Command::BeginRemoveNetwork { network } => self.begin_remove_network(network),
            Command::RemoveNetwork { network, at_rest } => self.remove_network(network, &at_rest),
            Command::PointTag { tag, image } => Ok(self.point_tag(realm, tag, image)),
            Command::AddAlternateId {
                tag,
                image,
                alternate_id,
            } => Ok(self.add_alternate_id(realm, tag, &image, alternate_id)),
            Command::DropTag { tag } => Ok(self.drop_tag(realm, tag)),
            Command::DeferImageRemoval {
                image,
                nodes,
                removal,
            } => self.defer_image_removal(image, &nodes, removal),
            Command::AddVolume { spec, on, made } => self.add_volume(realm, spec, on, made),
            Command::RemoveVolume { name, on, due } => self.remove_volume(realm, name, on, due),
            Command::SupersedeVolumes { node, names } => self.supersede_volumes(node, names),
            Command::UnwatchVolume {
                node,
                name,
                kept,
                spec,
            } => Ok(self.unwatch_volume(node, name, kept, spec)),
            Command::SetSwarm { spec, version } => self.set_swarm(spec, version),
            Command::LeaveSwarm { force } => self.leave_swarm(force),
            Command::AddService {
                service,
                name,
                wanted,
            } => self.add_service(service, name, wanted),
            Command::UpdateService {
                service,
                version,
                change,
            } => self.update_service(service, version, change),
            Command::ScaleService {
                service,
                version,
                replicas,
                why,
            } => self.scale_service(service, version, replicas, why),
            Command::RemoveService { service } => Ok(self.remove_service(service)),
            Command::AddFile(new) => self.add_file(new),
            Command::RotateFile { from, new, rolling } => {
                self.with_new_data(new, |cluster, new| cluster.rotate_file(from, new, &rolling))
            }
            Command::LabelFile {
                file,
                version,
                labels,
            } => self.label_file(file, version, labels),
            Command::RemoveFile { file } => self.remove_file(file),
            Command::StepTasks {
                service,
                made,
                steps,
            } => self.step_tasks(service, made, steps),
        }
    }

    fn raise_feature_level(&mut self, level: u32) -> Change {
        if let Some(founding) = &mut self.founding {
            founding.feature_level = founding.feature_level.max(level);
        }
        Change::FeatureLevel(self.feature_level())
    }

    /// Advances the cluster's monotonic time, and drops expired tombstones with their deferred removals.
    pub(super) fn advance_time(&mut self, at: jiff::Timestamp) {
        self.now = self.now.max(at);
        for tombstone in self.tombstones.expire(self.now) {
            let request = tombstone.request;
            let job = DeferredJob::RemoveContainer { request };
            self.deferred.remove(&(tombstone.node, job));
        }
    }
}
