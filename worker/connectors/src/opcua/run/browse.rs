//! Finds the variables that a table selects. Browsing is breadth-first, so a node gets its shortest matching path.

use super::binary::{BinaryReader, is_bad};
use super::channel::OpcUaChannel;
use super::response::{connection_error, is_too_large, report_refusal};
use super::services::{ServerFacts, expect_results, parse_address, read_nodes};
use super::stored::{MonitoredNode, StoredSubscription};
use crate::error::{Error, Result};
use crate::opcua::options::SubscriptionOptions;
use crate::opcua::selection::{BrowsePattern, ListedNode, NAME_BYTES_MAX, NodeNamespace};
use opcua_types::{
    AttributeId, BrowseDescription, BrowseDirection, BrowseNextRequest, BrowseNextResponse, BrowseRequest,
    BrowseResponse, BrowseResult, BrowseResultMask, NodeClass, NodeId, ObjectId, ReferenceDescription, ReferenceTypeId,
    StatusCode,
};
use std::collections::{HashMap, HashSet, VecDeque};

/// The most nodes that a table may select, and that one pattern may visit.
pub const NODES_MAX: usize = 100_000;

/// The error is the status with which the server has refused a request for its size.
type UnlessTooLarge<T> = std::result::Result<T, StatusCode>;

/// The nodes of a table at one server.
#[derive(Default)]
pub struct SelectedNodes {
    pub nodes: Vec<MonitoredNode>,
    /// The patterns without a match.
    pub unmatched: Vec<String>,
    /// The positions in `nodes`. A node that is selected twice must not give two rows for each change.
    positions: HashMap<NodeId, usize>,
}

impl SelectedNodes {
    pub fn count_found(&self) -> usize {
        self.nodes.iter().filter(|node| node.refusal.is_none()).count()
    }

    /// Appends the nodes that `subscription` lacks. Returns the positions of all that exist and are not monitored.
    pub fn merge_into(self, subscription: &mut StoredSubscription) -> Vec<usize> {
        subscription.found = self.count_found();
        subscription.found_max = subscription.found_max.max(subscription.found);
        subscription.unmatched = self.unmatched;

        let nodes = &mut subscription.nodes;
        let mut known: HashMap<String, usize> = HashMap::new();
        for (position, node) in nodes.iter().enumerate() {
            // A listed node has no address while its namespace is missing.
            let key = if node.address.is_empty() { &node.name } else { &node.address };
            known.insert(key.clone(), position);
        }

        let mut candidates = Vec::new();
        for node in self.nodes.into_iter().filter(|node| node.refusal.is_none()) {
            match known.get(&node.address).or(known.get(&node.name)) {
                Some(position) if nodes[*position].refusal.is_some() => {
                    nodes[*position] = node;
                    candidates.push(*position);
                }
                None if nodes.len() < NODES_MAX => {
                    candidates.push(nodes.len());
                    nodes.push(node);
                }
                Some(_) | None => {}
            }
        }
        candidates
    }

    fn add_node(&mut self, id: NodeId, name: String, path: String) -> Result<()> {
        let address = id.to_string();
        let position = *self.positions.entry(id).or_insert(self.nodes.len());
        match self.nodes.get_mut(position) {
            Some(known) if known.path.is_empty() => known.path = path,
            Some(_) => {}
            None => self.nodes.push(MonitoredNode { name, path, address, ..MonitoredNode::default() }),
        }

        if self.nodes.len() > NODES_MAX {
            return Err(Error::invalid(format!("'nodes' and 'browse' select more than {NODES_MAX} nodes")));
        }
        Ok(())
    }
}

pub async fn select_nodes(
    channel: &mut OpcUaChannel,
    facts: &ServerFacts,
    options: &SubscriptionOptions,
) -> Result<SelectedNodes> {
    let mut selected = SelectedNodes::default();
    for listed in &options.nodes {
        let name = listed.text.clone();
        match resolve_listed_node(listed, facts) {
            Some(id) => selected.add_node(id, name, String::new())?,
            None => {
                let refusal = Some(StatusCode::BadNodeIdUnknown.bits());
                selected.nodes.push(MonitoredNode { name, refusal, ..MonitoredNode::default() });
            }
        }
    }
    mark_unknown_nodes(channel, facts, &mut selected.nodes).await?;

    for pattern in &options.patterns {
        let variables = PatternSearch::new(pattern, facts).find_variables(channel).await?;
        if variables.is_empty() {
            selected.unmatched.push(pattern.text.clone());
        }
        for variable in variables {
            let name = name_node(&variable.id, facts);
            selected.add_node(variable.id, name, variable.path)?;
        }
    }
    Ok(selected)
}

fn resolve_listed_node(listed: &ListedNode, facts: &ServerFacts) -> Option<NodeId> {
    let namespace = match &listed.namespace {
        NodeNamespace::Index(index) => *index,
        NodeNamespace::Uri(uri) => find_namespace(uri, facts)?,
    };
    Some(NodeId { namespace, identifier: listed.identifier.parse().ok()? })
}

fn find_namespace(uri: &str, facts: &ServerFacts) -> Option<u16> {
    facts.namespaces.iter().position(|known| known == uri)?.try_into().ok()
}

/// The id with its namespace's URI, which stays the same when the index changes.
fn name_node(id: &NodeId, facts: &ServerFacts) -> String {
    match facts.namespaces.get(usize::from(id.namespace)) {
        Some(uri) if id.namespace > 0 => format!("nsu={uri};{}", id.identifier),
        _ => id.to_string(),
    }
}

async fn mark_unknown_nodes(
    channel: &mut OpcUaChannel,
    facts: &ServerFacts,
    nodes: &mut [MonitoredNode],
) -> Result<()> {
    let ids: Vec<NodeId> = nodes.iter().map(parse_address).collect();
    let (classes, _) = read_nodes(channel, &ids, AttributeId::NodeClass, facts.nodes_per_request, usize::MAX).await?;

    for (node, class) in nodes.iter_mut().zip(classes) {
        if BinaryReader::new(&class).read_data_value().is_some_and(|class| class.status == StatusCode::BadNodeIdUnknown)
        {
            node.refusal = Some(StatusCode::BadNodeIdUnknown.bits());
        }
    }
    Ok(())
}

/// A node whose path matches the first segments of a pattern.
pub struct ReachedNode {
    pub id: NodeId,
    pub path: String,
    matched: usize,
}

/// The search for the variables of one pattern.
pub struct PatternSearch<'a> {
    pattern: &'a BrowsePattern,
    facts: &'a ServerFacts,
    pub queue: VecDeque<ReachedNode>,
    /// The numbers of matched segments with which each node was reached. References can form cycles.
    visited: HashMap<NodeId, HashSet<usize>>,
    variables: Vec<ReachedNode>,
    /// The size of a request, which shrinks when the server refuses one.
    nodes_per_request: usize,
    references_per_node: usize,
}

impl<'a> PatternSearch<'a> {
    pub fn new(pattern: &'a BrowsePattern, facts: &'a ServerFacts) -> Self {
        let root = ReachedNode { id: ObjectId::ObjectsFolder.into(), path: String::new(), matched: 0 };
        PatternSearch {
            pattern,
            facts,
            queue: [root].into(),
            visited: HashMap::new(),
            variables: Vec::new(),
            nodes_per_request: facts.nodes_per_request,
            references_per_node: facts.references_per_node,
        }
    }

    async fn find_variables(mut self, channel: &mut OpcUaChannel) -> Result<Vec<ReachedNode>> {
        while !self.queue.is_empty() {
            let parents: Vec<_> = self.queue.drain(..self.queue.len().min(self.nodes_per_request)).collect();
            let Err(status) = self.visit_parents(channel, &parents).await? else { continue };

            if parents.len() > 1 {
                self.nodes_per_request = parents.len() / 2;
            } else if self.references_per_node > 1 {
                self.references_per_node /= 2;
            } else {
                return Err(report_refusal(&format!("browsing {:?}", parents[0].path), status));
            }
            // The children that were already visited are skipped.
            parents.into_iter().rev().for_each(|parent| self.queue.push_front(parent));
        }
        Ok(self.variables)
    }

    async fn visit_parents(
        &mut self,
        channel: &mut OpcUaChannel,
        parents: &[ReachedNode],
    ) -> Result<UnlessTooLarge<()>> {
        let pages = match browse_nodes(channel, parents, self.references_per_node).await? {
            Ok(pages) => pages,
            Err(status) => return Ok(Err(status)),
        };

        let mut postponed = Vec::new();
        for (parent, page) in parents.iter().zip(pages) {
            if page.status_code == StatusCode::BadNoContinuationPoints {
                postponed.push(parent);
            } else if let Err(status) = self.visit_pages(channel, parent, page).await? {
                return Ok(Err(status));
            }
        }

        // A server has few continuation points, and they are free again now.
        for parent in postponed {
            let visited = match browse_nodes(channel, std::slice::from_ref(parent), self.references_per_node).await? {
                Ok(mut pages) => self.visit_pages(channel, parent, pages.swap_remove(0)).await?,
                Err(status) => Err(status),
            };
            if visited.is_err() {
                return Ok(visited);
            }
        }
        Ok(Ok(()))
    }

    async fn visit_pages(
        &mut self,
        channel: &mut OpcUaChannel,
        parent: &ReachedNode,
        mut page: BrowseResult,
    ) -> Result<UnlessTooLarge<()>> {
        for _ in 0..NODES_MAX {
            if is_too_large(page.status_code) {
                return Ok(Err(page.status_code));
            }
            let is_invisible =
                matches!(page.status_code, StatusCode::BadUserAccessDenied | StatusCode::BadNodeIdUnknown);
            if is_bad(page.status_code) && !is_invisible {
                return Err(report_refusal(&format!("browsing {:?}", parent.path), page.status_code));
            }
            for child in page.references.unwrap_or_default() {
                self.visit_child(parent, child)?;
            }
            if page.continuation_point.is_null_or_empty() {
                return Ok(Ok(()));
            }

            let request = BrowseNextRequest {
                request_header: channel.create_header(),
                release_continuation_points: false,
                continuation_points: Some(vec![page.continuation_point]),
            };
            let response = channel.exchange(request.into()).await?;
            if is_too_large(response.status) {
                return Ok(Err(response.status));
            }
            let response: BrowseNextResponse = response.decode("BrowseNext")?;
            page = expect_results(response.results, 1)?.swap_remove(0);
        }
        Err(connection_error(format!("the list of the nodes in {:?} does not end", parent.path)))
    }

    pub fn visit_child(&mut self, parent: &ReachedNode, child: ReferenceDescription) -> Result<()> {
        let Some(id) = self.resolve_target(&child) else { return Ok(()) };
        let name = child.browse_name.name.as_ref();
        // The standard's own nodes are the server's diagnostics, and properties such as a variable's unit. Some servers
        // give their own objects an id in the standard's namespace, and others a name, but not both.
        let has_standard_name = child.browse_name.namespace_index == 0;
        let is_standard_object = parent.id == ObjectId::ObjectsFolder && id.namespace == 0;
        let is_hidden =
            has_standard_name && (is_standard_object || child.reference_type_id == ReferenceTypeId::HasProperty);

        for matched in self.pattern.match_child(parent.matched, name, is_hidden) {
            if !self.visited.entry(id.clone()).or_default().insert(matched) {
                continue;
            }

            let path = if parent.path.is_empty() { name.into() } else { format!("{}/{name}", parent.path) };
            let node = ReachedNode { id: id.clone(), path, matched };
            self.check_limits(&node)?;
            if !self.pattern.is_complete(matched) {
                self.queue.push_back(node);
            } else if child.node_class == NodeClass::Variable {
                self.variables.push(node);
            }
        }
        Ok(())
    }

    /// None: the reference leads to another server.
    fn resolve_target(&self, reference: &ReferenceDescription) -> Option<NodeId> {
        let mut id = reference.node_id.node_id.clone();
        if !reference.node_id.namespace_uri.is_empty() {
            id.namespace = find_namespace(reference.node_id.namespace_uri.as_ref(), self.facts)?;
        }
        (reference.node_id.server_index == 0).then_some(id)
    }

    fn check_limits(&self, node: &ReachedNode) -> Result<()> {
        let excess = if self.visited.len() > NODES_MAX {
            format!("more than {NODES_MAX} nodes")
        } else if node.path.len().max(name_node(&node.id, self.facts).len()) > NAME_BYTES_MAX {
            format!("a path or node id of more than {NAME_BYTES_MAX} bytes")
        } else {
            return Ok(());
        };
        Err(Error::invalid(format!("option 'browse': '{}' reaches {excess}; use a narrower path", self.pattern.text)))
    }
}

async fn browse_nodes(
    channel: &mut OpcUaChannel,
    parents: &[ReachedNode],
    references_per_node: usize,
) -> Result<UnlessTooLarge<Vec<BrowseResult>>> {
    let descriptions = parents.iter().map(|parent| BrowseDescription {
        node_id: parent.id.clone(),
        browse_direction: BrowseDirection::Forward,
        reference_type_id: ReferenceTypeId::HierarchicalReferences.into(),
        include_subtypes: true,
        node_class_mask: NodeClass::Object as u32 | NodeClass::Variable as u32,
        result_mask: BrowseResultMask::ReferenceTypeId as u32
            | BrowseResultMask::NodeClass as u32
            | BrowseResultMask::BrowseName as u32,
    });
    let request = BrowseRequest {
        request_header: channel.create_header(),
        view: Default::default(),
        requested_max_references_per_node: references_per_node as u32,
        nodes_to_browse: Some(descriptions.collect()),
    };

    let response = channel.exchange(request.into()).await?;
    if is_too_large(response.status) {
        return Ok(Err(response.status));
    }
    expect_results(response.decode::<BrowseResponse>("Browse")?.results, parents.len()).map(Ok)
}
