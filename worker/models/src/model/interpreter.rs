//! The built-in engine: runs the nodes of an ONNX graph one after the other, on whole batches of any number of rows. It is
//! in every build, and covers trees, linear models, dense networks and the steps that exporters put around them.

use super::budget::{LIVE_BYTES_MAX, RunBudget, exceeds_memory};
use super::dense::{DenseNetwork, DenseNetworkContext};
use super::onnx::{OnnxGraph, OnnxInitializer, OnnxNode};
use super::operators::{self, HAS_RARE_OPERATORS, Operands, Operator, OperatorResult, concat, gather};
use super::tensor::{Tensor, TensorValues, VALUES_MAX, value_count};
use std::collections::{HashMap, HashSet};

/// Calling an operator costs about as much as reading this many values.
const STEP_WORK: usize = 16;

/// An ONNX graph, ready to run. Its tensors are numbered: first the constants, then the inputs, then the steps' outputs.
pub struct GraphInterpreter {
    constants: Vec<Tensor>,
    /// The number of values in the graph's constants, including those that a dense network has copied.
    constant_values: usize,
    inputs: usize,
    steps: Vec<Step>,
    outputs: Vec<usize>,
    /// For each tensor, the last step that reads it, after which it is freed. The graph's outputs are never freed.
    last_readers: Vec<usize>,
    opset: i64,
}

struct Step {
    /// The node, without its attributes.
    node: OnnxNode,
    operator: Operator,
    /// The numbers of the input tensors. None for an optional input that is omitted.
    inputs: Vec<Option<usize>>,
}

/// An input of a graph: its name, and its number of columns if it is a float matrix.
pub type InterpreterInput<'a> = (&'a str, Option<usize>);

impl GraphInterpreter {
    /// Describes the first part of the graph that the interpreter does not implement. None if it can run the graph.
    pub fn unsupported(graph: &OnnxGraph) -> Option<String> {
        let is_supported = |node: &OnnxNode| match scan_body(node) {
            Some(body) => body.node.iter().all(operators::is_implemented) && is_self_contained(body),
            None => operators::is_implemented(node),
        };
        if let Some(node) = graph.node.iter().find(|node| !is_supported(node)) {
            return Some(node.shown());
        }
        if let Some(name) = oversized_constant(graph) {
            return Some(format!("the constant `{name}` with more than {VALUES_MAX} values"));
        }
        let constant = graph.initializer.iter().find(|constant| !Tensor::decodes(constant))?;
        Some(format!("the element type of the constant `{}`", constant.name))
    }

    /// Parses a graph that has nothing [`GraphInterpreter::unsupported`]. `fuses` enables [`DenseNetwork`].
    pub fn new(
        graph: &OnnxGraph,
        inputs: &[InterpreterInput],
        opset: i64,
        fuses: bool,
    ) -> Result<GraphInterpreter, String> {
        let constants = graph.initializer.iter().map(Tensor::decode).collect::<Result<Vec<_>, _>>()?;
        let names = graph.initializer.iter().map(|it| it.name.as_str()).chain(inputs.iter().map(|(name, _)| *name));
        let mut numbers: HashMap<&str, usize> = names.zip(0..).collect();
        let mut readers: HashMap<&str, usize> = HashMap::new();
        for name in graph.node.iter().flat_map(|node| &node.input).chain(graph.output.iter().map(|it| &it.name)) {
            *readers.entry(name).or_default() += 1;
        }

        let mut steps = Vec::new();
        let mut last_readers = vec![0; constants.len() + inputs.len()];
        let mut nodes = &graph.node[..];
        while let Some(node) = nodes.first() {
            let context = DenseNetworkContext {
                constant: &|name| constants.get(*numbers.get(name)?),
                is_read_once: &|name| readers.get(name) == Some(&1),
            };
            let columns = inputs.iter().find(|(name, _)| node.input.first().is_some_and(|first| first == name));
            let network = fuses.then(|| DenseNetwork::parse(nodes, columns.and_then(|input| input.1), &context));

            let (count, read, operator): (_, _, OperatorResult<Operator>) = match network.flatten() {
                Some(network) => (
                    network.nodes(),
                    &node.input[..1],
                    Ok(Box::new(move |it| Ok(vec![network.eval(it.get(0)?, it.budget)?]))),
                ),
                None => match scan_body(node) {
                    Some(body) => (1, &node.input[..], scan(node, body, opset)),
                    None => (1, &node.input[..], operators::parse(node)),
                },
            };

            let operator = operator.map_err(|error| format!("{} {error}", node.shown()))?;
            let number = |name: &String| match numbers.get(name.as_str()) {
                _ if name.is_empty() => Ok(None),
                Some(number) => Ok(Some(*number)),
                None => Err(format!("{} reads `{name}`, which no node before it writes", node.shown())),
            };
            let read = read.iter().map(number).collect::<Result<Vec<_>, _>>()?;
            read.iter().flatten().for_each(|number| last_readers[*number] = steps.len());

            let output = &nodes[count - 1].output;
            numbers.extend(output.iter().map(String::as_str).zip(last_readers.len()..));
            last_readers.resize(last_readers.len() + output.len(), 0);
            let name = node.label().into();
            let op_type = node.op_type.clone();
            let node = OnnxNode { name, op_type, output: output.clone(), ..OnnxNode::default() };
            steps.push(Step { node, operator, inputs: read });
            nodes = &nodes[count..];
        }

        let mut outputs = Vec::new();
        for name in graph.output.iter().map(|output| output.name.as_str()) {
            let number = *numbers.get(name).ok_or_else(|| format!("has no node that writes its output `{name}`"))?;
            last_readers[number] = usize::MAX;
            outputs.push(number);
        }

        // Free the constants that no step reads, such as weights that a dense network has copied.
        let mut is_read = vec![false; last_readers.len()];
        steps.iter().flat_map(|step| step.inputs.iter().flatten()).chain(&outputs).for_each(|at| is_read[*at] = true);
        let unread = || Tensor::new(vec![0], TensorValues::Float32(Vec::new()));
        let constants = constants.into_iter().zip(is_read).map(|(it, is_read)| if is_read { it } else { unread() });

        Ok(GraphInterpreter {
            constants: constants.collect(),
            constant_values: graph.initializer.iter().map(OnnxInitializer::declared_values).sum(),
            inputs: inputs.len(),
            steps,
            outputs,
            last_readers,
            opset,
        })
    }

    /// Computes the graph's outputs. `is_test`: see [`Operands::is_test`].
    pub fn run(&self, inputs: Vec<Tensor>, is_test: bool) -> Result<Vec<Tensor>, String> {
        let rows = inputs.first().and_then(|input| input.shape.first()).copied().unwrap_or(1);
        self.run_within(inputs, is_test, &RunBudget::new(rows, self.constant_values))
    }

    fn run_within(&self, inputs: Vec<Tensor>, is_test: bool, budget: &RunBudget) -> Result<Vec<Tensor>, String> {
        if inputs.len() != self.inputs {
            return Err(format!("the graph has {} inputs, but {} were passed to it", self.inputs, inputs.len()));
        }

        inputs.iter().try_for_each(|input| budget.hold(input)).map_err(|error| format!("an input {error}"))?;
        let first = self.constants.len();
        let mut computed: Vec<Option<Tensor>> = inputs.into_iter().map(Some).collect();
        for (at, Step { node, operator, inputs }) in self.steps.iter().enumerate() {
            let tensor = |number: usize| self.constants.get(number).or_else(|| computed[number - first].as_ref());
            let tensors: Vec<Option<&Tensor>> = inputs.iter().map(|number| tensor((*number)?)).collect();
            let made = apply(operator, &Operands { node, tensors: &tensors, opset: self.opset, is_test, budget });
            let mut made = made.map_err(|error| format!("{} {error}", node.shown()))?.into_iter();
            computed.extend(node.output.iter().map(|_| made.next()));
            let read_last = inputs.iter().flatten().filter(|it| **it >= first && self.last_readers[**it] == at);
            let freed = read_last.filter_map(|number| computed[number - first].take());
            freed.chain(made).for_each(|tensor| budget.release(&tensor));
        }

        let copy = |tensor: &Tensor| budget.hold(tensor).map(|()| tensor.clone());
        let mut outputs = Vec::with_capacity(self.outputs.len());
        for (at, number) in self.outputs.iter().enumerate() {
            let output = match self.constants.get(*number) {
                Some(constant) => Some(copy(constant)),
                None if self.outputs[at + 1..].contains(number) => computed[number - first].as_ref().map(copy),
                None => computed[number - first].take().map(Ok),
            };
            let output =
                output.ok_or("an output of the graph is an optional output of a node, which is not supported")?;
            outputs.push(output.map_err(|error| format!("an output {error}"))?);
        }
        Ok(outputs)
    }
}

/// Calls an operator, and charges its inputs and outputs to the budget. The outputs remain held.
fn apply(operator: &Operator, operands: &Operands) -> OperatorResult<Vec<Tensor>> {
    let budget = operands.budget;
    budget.spend(STEP_WORK)?;
    let mut read_bytes = 0usize;
    for input in operands.tensors.iter().skip(usize::from(looks_up(operands.node))).flatten() {
        budget.spend(value_count(&input.shape)?)?;
        read_bytes = read_bytes.saturating_add(input.bytes());
    }

    // A node may list one tensor any number of times, and its operator may copy each.
    if read_bytes > LIVE_BYTES_MAX {
        return Err(exceeds_memory(LIVE_BYTES_MAX));
    }

    let outputs = budget.scope(|| operator(operands))?;
    for output in &outputs {
        // A long string counts as many values.
        budget.spend(output.values.len().max(output.bytes() / 8))?;
        budget.hold(output)?;
    }
    Ok(outputs)
}

/// Whether the node reads only a part of its first input, which may therefore have any size, as a table of embeddings does.
fn looks_up(node: &OnnxNode) -> bool {
    matches!(node.op_type.as_str(), "Gather" | "Shape")
}

/// The name of a constant with more values than the interpreter's operators accept. A [`DenseNetwork`] accepts more.
fn oversized_constant(graph: &OnnxGraph) -> Option<&str> {
    let is_oversized = |constant: &&OnnxInitializer| constant.declared_values() > VALUES_MAX;
    let names: HashSet<&str> = graph.initializer.iter().filter(is_oversized).map(|it| it.name.as_str()).collect();
    graph.node.iter().filter(|node| !matches!(node.op_type.as_str(), "MatMul" | "Gemm")).find_map(|node| {
        let mut read = node.input.iter().skip(usize::from(looks_up(node))).map(String::as_str);
        let own = node.attribute("value").and_then(|value| value.t.as_deref()).filter(is_oversized);
        own.map(|_| node.label()).or_else(|| read.find(|name| names.contains(name)))
    })
}

/// The loop body of a `Scan` that runs forward along the first axis, as in exports of nearest-neighbour models.
fn scan_body(node: &OnnxNode) -> Option<&OnnxGraph> {
    let is_plain = node.attribute.iter().all(|attribute| attribute.ints.iter().all(|value| *value == 0));
    let is_scan = HAS_RARE_OPERATORS && node.op_type == "Scan" && node.is_standard() && is_plain;
    node.attribute("body").filter(|_| is_scan)?.g.as_ref()
}

/// Whether a loop body reads no tensor of the graph around it.
fn is_self_contained(body: &OnnxGraph) -> bool {
    let given = body.input.iter().map(|it| &it.name).chain(body.initializer.iter().map(|it| &it.name));
    let known: HashMap<&str, usize> =
        given.chain(body.node.iter().flat_map(|it| &it.output)).map(String::as_str).zip(0..).collect();
    body.node.iter().flat_map(|node| &node.input).all(|name| name.is_empty() || known.contains_key(name.as_str()))
}

/// The operator `Scan`. Its first inputs are the loop's state; the body gets one slice of each other input per iteration.
fn scan(node: &OnnxNode, body: &OnnxGraph, opset: i64) -> OperatorResult<Operator> {
    let inputs: Vec<InterpreterInput> = body.input.iter().map(|input| (input.name.as_str(), None)).collect();
    let scanned = usize::try_from(node.int("num_scan_inputs").unwrap_or(0)).ok().filter(|count| *count > 0);
    let states = scanned.and_then(|scanned| inputs.len().checked_sub(scanned)).filter(|it| *it <= body.output.len());
    let states = states.ok_or("has a body graph that does not match its attribute `num_scan_inputs`")?;
    let body = GraphInterpreter::new(body, &inputs, opset, false)?;

    Ok(Box::new(move |operands| {
        let inputs = operands.all();
        let budget = operands.budget;
        let (state, scanned) = inputs.split_at_checked(states).ok_or("has too few inputs")?;
        let lengths: Option<Vec<usize>> = scanned.iter().map(|input| input.shape.first().copied()).collect();
        let length = lengths.and_then(|lengths| lengths.into_iter().max()).ok_or("has no input to iterate over")?;
        let mut state: Vec<Tensor> = state.iter().copied().cloned().collect();
        let mut slices = vec![Vec::new(); body.outputs.len() - states];

        for index in 0..length {
            let index = Tensor::new(Vec::new(), TensorValues::Int64(vec![index as i64]));
            for input in scanned {
                state.push(gather(input, 0, &index)?);
            }

            budget.spend(state.iter().map(|tensor| STEP_WORK + tensor.values.len()).sum())?;
            state = budget.scope(|| body.run_within(state, operands.is_test, budget))?;
            for (slices, mut slice) in slices.iter_mut().zip(state.drain(states..)) {
                value_count(&[length, slice.values.len()])?;
                slice.shape.insert(0, 1);
                budget.spend(STEP_WORK + slice.values.len())?;
                budget.hold(&slice)?;
                slices.push(slice);
            }
        }

        for slices in &slices {
            state.push(concat(&Vec::from_iter(slices), 0)?);
        }
        Ok(state)
    }))
}
